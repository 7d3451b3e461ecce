"""The curves of a run in TensorBoard, MLflow and Weights & Biases.

loggers.py     sends the records of a run to each tracker
curves.py      the names of the curves, and the points of a record
log_service.py the interface of a tracker: event_files.py (TensorBoard), mlflow_log.py and wandb_log.py
"""
