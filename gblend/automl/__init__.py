"""The parts of `gblend.auto`, which `gblend.api.auto` chains. Evaluation on files shares the score and the review."""
