"""A callback reads members of `Trainer` that the reference lists, and that gblend itself no longer uses."""

import gblend as gb
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors

CONFIG = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 0, "model.tensor_width": 8})


def test_a_callback_reads_the_former_members_of_the_trainer(tmp_path):
    vectors = {name: noisy_vectors(8, seed=ord(name)) for name in "ab"}
    data, read = gb.Dataset.from_arrays(vectors, CLASSES, splits=SPLITS, out=tmp_path / "data").path, []

    def after_epoch(trainer):
        read.extend([trainer.checkpoint_every, trainer.log_every, trainer.unsaved_steps, trainer.has_no_model])
        read.extend([trainer.checkpoints.directory, trainer.can_resume(trainer.state_dict())])
        assert all([trainer.reporter, callable(trainer.after_record), callable(trainer.after_overflow)])

    compute = gb.ComputeConfig(checkpoint_every=7, log_every=9)
    runner = gb.Runner(
        data=gb.load_run_data(data, CONFIG), config=CONFIG, data_path=data, compute=compute, after_epoch=after_epoch
    )
    runner.run(gb.RunSpec(method="equal", seed=0), f"{tmp_path}/run")
    assert read == [7, 9, 0, False, f"{tmp_path}/run/state", True]
