"""Probes of a user's model, which only has to return logits by head. `gblend.online_blend` uses them in this order:

same_model.py       tells the model of a second training from that of the first
isolation.py        checks that neither a copy nor a probe reaches the model or the loader of the run
copies.py           copies the model, or a branch, in the modes in which it trains
  views.py          keeps tensors tied to the parameters whose memory they share
measurer.py         measures a copy on the training samples and on the holdout set
  batch_norm.py     first gives statistics to BatchNorm layers that have none
  batches.py        calls the model for a batch, unless the user gives ``forward``
  losses.py         checks outputs and labels, and computes the loss of every sample
ranks.py            shares the probes among the ranks of DDP, and joins their losses
"""
