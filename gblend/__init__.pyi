from . import recipes
from .api.auto import AutoResult, auto
from .api.comparison import Comparison
from .api.dataset import Dataset
from .api.manifest import Manifest
from .api.predictions import Predictions
from .api.preprocessing import preprocess
from .api.run import Run, load_run
from .api.search_result import SearchResult
from .api.stored_comparisons import load_comparison
from .api.training import compare, fit
from .api.tuning import tune
from .config import (
    BlendConfig,
    ComputeConfig,
    EncodersConfig,
    InputConfig,
    LossConfig,
    ModelConfig,
    OptimConfig,
    TrainConfig,
    TransformsConfig,
)
from .data.batches import Batch
from .data.decoded_clip import Clip
from .data.run_data import RunData, load_run_data
from .data.torch_dataset import ClipDataset
from .dry_run.estimate import CompiledEstimate, MethodEstimate, TrainingEstimate
from .embedding.extractor import Extractor
from .errors import ClusterError, GblendError, InputError, JobError, StoreError
from .inference.export.clip_classifier import ClipClassifier, load_network
from .inference.prediction import Prediction
from .methods import Method, RunSpec, SuperEpoch
from .networks.make_model import make_model
from .networks.model import BlendModel
from .ogr import BlendWeights, LossPair, blend_weights
from .online_blend import OnlineBlend, Probe
from .results.model_score import ModelScore
from .runs.runner import Runner
from .sample_losses import SampleLosses, gb_estimate
from .scoring.head_outputs import HeadOutputs, join_outputs, load_outputs
from .scoring.predictors import score_predictions
from .search.cost import SearchCost
from .search.sampling import Draw
from .search.trial_config import TrialConfig
from .training.hook_arguments import Epoch, ForwardPass, Step
from .training.loop import EpochRange, train
from .training.loss import blended_loss
from .training.outputs import ClipOutputs
from .training.step_hooks import StepHook

__version__: str

__all__ = [
    "AutoResult",
    "Batch",
    "BlendConfig",
    "BlendModel",
    "BlendWeights",
    "Clip",
    "ClipClassifier",
    "ClipDataset",
    "ClipOutputs",
    "ClusterError",
    "Comparison",
    "CompiledEstimate",
    "ComputeConfig",
    "Dataset",
    "Draw",
    "EncodersConfig",
    "Epoch",
    "EpochRange",
    "Extractor",
    "ForwardPass",
    "GblendError",
    "HeadOutputs",
    "InputConfig",
    "InputError",
    "JobError",
    "LossConfig",
    "LossPair",
    "Manifest",
    "Method",
    "MethodEstimate",
    "ModelConfig",
    "ModelScore",
    "OnlineBlend",
    "OptimConfig",
    "Prediction",
    "Predictions",
    "Probe",
    "Run",
    "RunData",
    "RunSpec",
    "Runner",
    "SampleLosses",
    "SearchCost",
    "SearchResult",
    "Step",
    "StepHook",
    "StoreError",
    "SuperEpoch",
    "TrainConfig",
    "TrainingEstimate",
    "TransformsConfig",
    "TrialConfig",
    "auto",
    "blend_weights",
    "blended_loss",
    "compare",
    "fit",
    "gb_estimate",
    "join_outputs",
    "load_comparison",
    "load_network",
    "load_outputs",
    "load_run",
    "load_run_data",
    "make_model",
    "preprocess",
    "recipes",
    "score_predictions",
    "train",
    "tune",
]
