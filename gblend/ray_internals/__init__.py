"""The adapter for Ray's private names, which any release of Ray may remove. No other module uses one.

    names.py        looks a name up; where it is gone, gblend does without it or says so in one line
    access.py       Ray Core: the token and the address of a private cluster
    submission.py   Ray Jobs and Ray Client: how a job has reached its cluster
    data.py         Ray Data
    train.py        Ray Train
    tune.py         Ray Tune

`gblend.supported` has the versions in whose source these names were checked.
"""
