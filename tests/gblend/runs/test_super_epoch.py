"""What a callback of `Runner` reads of its trainer."""

import gblend as gb
from tests.support.tiny import tiny_config, tiny_data


def test_a_callback_can_read_the_super_epoch_also_after_the_last_epoch(tmp_path):
    read = []
    config = tiny_config().with_settings({"epochs": 3, "blend.first_epochs": 2, "blend.next_epochs": 2})
    runner = gb.Runner(
        data=tiny_data(),
        config=config,
        data_path="memory",
        after_epoch=lambda trainer: read.append(trainer.super_epoch),
    )
    runner.run(gb.RunSpec(method="online", seed=0), str(tmp_path))
    assert [(each.start_epoch, each.end_epoch) for each in read] == [(0, 2), (2, 3), (2, 3)]
