# Runs gblend on a cluster that has only Ray. In the root of a clone:
#
#   ray job submit --runtime-env jobs/cluster/runtime-env.yaml -- gblend JOB ...
#
# Add your own packages to the list, and variables such as MLFLOW_TRACKING_URI under env_vars.
working_dir: .
pip:
  # Ray reuses an environment while this list stays the same. So it has a checksum of the pins and the dependencies.
  - "--constraint ${RAY_RUNTIME_ENV_CREATE_WORKING_DIR}/constraints.txt # aec91d4e"
  - "${RAY_RUNTIME_ENV_CREATE_WORKING_DIR}/jobs/cluster/environment"
config:
  setup_timeout_seconds: 3600
