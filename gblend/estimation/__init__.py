"""Estimation of loss weights. The way of one weight in a run of the method ``online``, from the losses to the step:

    runs/trainer.py                  before each super-epoch, asks for the weights of its epochs
      methods/gradient_blending.py   chooses where the probes come from (Algorithms 2 and 3)
      weight_estimator.py            trains or reads them, and records the estimate
        probes.py                    trains a copy of every branch alone, with training/loop.py
          training/snapshots.py      losses of every clip of T' and V after each epoch (training/measure.py)
        untrained_start.py           at epoch 0, guessing replaces a far higher start (training/guessing_losses.py)
        estimate_weights.py          from their changes to O, G and the weights (Algorithm 1)
          ogr.py, rules.py           the formula, and rules against noise
          bootstrap.py               uncertainty of the weights
    training/train_state.py          holds the weights beside the model, as a `Learner`
    training/loop.py                 trains these epochs, batch by batch
      training/step.py               loss = sum of w_i L_i (training/loss.py), backward pass and update

The losses before the probes are those of the run itself. For ``offline``, the finished runs ``uni:`` and ``naive`` are
the probes, and their directories have the losses in ``losses.npz``.

`gblend.custom_models` has the probes of a model that gblend did not make.
"""
