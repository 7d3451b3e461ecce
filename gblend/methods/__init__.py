"""Methods: Gradient-Blending and its rivals. Each is one `Method` object; no other code knows their names.

    method           what it trains                                            cost in epochs
    uni:<modality>   the branch of this modality                               N
    linear           logistic regression on feature vectors                    1
    naive            the branch of the fused head                              N
    dropout          naive with dropout 0.5 on the joined features              N
    early-stop       naive; keeps the epoch that is best on V                  N
    pretrain         naive, from the encoders of the unimodal runs             N + k N
    umt              naive; features also follow the unimodal runs             N + k N  (Du et al., ICML 2023)
    ogm-ge           naive; slows the encoder that is ahead                    N        (Peng et al., CVPR 2022)
    i2m2             the members of ensemble+naive, as one model               2 (k + 1) N   (Madaan et al., 2024)
    equal            all heads, equal weights                                  N
    linear+equal     the calibrated average of both, on feature vectors        N + 1, or 2 N + 1 with refit_on
    pretrain+equal   equal, from encoders and heads of the unimodal runs       N + k N
    mmpareto         equal; encoders follow a direction that serves both losses   N     (Wei and Hu, ICML 2024)
    detached         equal; encoders learn from their own heads alone          N        (Wei et al., ICCV 2025)
    fixed            all heads, weights set by hand                            N
    uncertainty      all heads, weights learned with the model                 N        (Kendall et al., CVPR 2018)
    tracked          all heads, weights from their own last super-epoch        N
    probe-free       tracked since the start; the weights also slow encoders   N
    offline          all heads, weights from full-length probes                N + (k + 1) N   (Algorithm 2)
    online           all heads, weights from probes at every super-epoch       N + (k + 1) N   (Algorithm 3)
    ensemble         nothing; joins predictions of the unimodal runs           k N      (Du et al., ICML 2023)
    ensemble+naive   nothing; joins those and the naive run                    (k + 1) N

N is the number of epochs, and k that of modalities. Runs that a method builds on are trained once, with the same seed,
and have their own rows in a comparison. With several tasks, each branch has a head for every task.

Read ``base.py`` for the interface, then ``baselines.py`` and ``gradient_blending.py``. Each rival has a file.
"""

from gblend.methods.base import Method, SuperEpoch, Unimodal
from gblend.methods.baselines import Equal, Fixed, Naive
from gblend.methods.gradient_blending import Offline, Online, Tracked
from gblend.methods.linear import Linear
from gblend.methods.names import (
    MethodLike,
    RunSpec,
    all_methods,
    find_method,
    is_custom,
    label_of_row,
    method_name,
    method_of_row,
    method_order,
    modality_of_row,
    name_in_row,
)
from gblend.methods.planning import check_methods, needed_runs, with_needed_runs

__all__ = [
    "Equal",
    "Fixed",
    "Linear",
    "Method",
    "MethodLike",
    "Naive",
    "Offline",
    "Online",
    "RunSpec",
    "SuperEpoch",
    "Tracked",
    "Unimodal",
    "all_methods",
    "check_methods",
    "find_method",
    "is_custom",
    "label_of_row",
    "method_name",
    "method_of_row",
    "method_order",
    "modality_of_row",
    "name_in_row",
    "needed_runs",
    "with_needed_runs",
]
