"""Workers that train and evaluate runs, on this machine or on a Ray cluster. The way of a run to a worker:

    train_runs.py              queues the unfinished runs of a comparison, and says how they end
      runs_report.py           shows their progress, and their scores
      compile_hint.py          tells a long job on GPUs of --compile
      placement.py             how many workers fit on the nodes that resources.py finds
      run_queue.py             gives each worker its next task
        worker.py              what workers can do, and what a task finds in their processes
          local_worker.py      a process of this machine
          ray_worker.py        a process of a cluster
          ray_group.py         several processes that share every batch, with one group_relay.py for their tasks
            process_group.py   how these find each other
          attempt.py           one attempt on a cluster: its owner, and the task_expectations.py for task_inputs.py
        restarts.py            the kinds of failures, and when a new worker continues a task
        worker_log.py          lines and progress on their way from a cluster to the terminal
        worker_output.py       what custom code prints, warns and logs, on its way to the driver

``gpu_choice.py`` has the choices of ``--gpus`` for the devices that ``gpu_nodes.py`` finds.
``probe_service.py`` trains probes beside their run, and ``evaluate_run.py`` evaluates one. ``embed_workers.py`` adds
features to a dataset, in the actors of ``actor_pool.py``, which also predict. ``ray_loader.py`` reads clips with Ray
Data. ``session.py`` joins a cluster or starts a private one, which `gblend.ray_internals` protects.
``head_needs.py`` checks the machine before that.
``cross_validation.py`` trains the folds of `gblend.auto`. ``in_trial.py`` has the resources in a user's own Tuner.
``ray_dataset.py`` opens a dataset for Ray Data, and ``ray_storage.py`` the directory of Ray Train and Ray Tune.
"""
