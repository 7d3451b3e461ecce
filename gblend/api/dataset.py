"""`Dataset`: a directory of Arrow shards.

Its methods import what they need when they are called, because PyTorch takes seconds to load, and `preprocess` needs
none of it.
"""

import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Literal

import pyarrow as pa

import gblend
from gblend.config.custom_code import name_of
from gblend.defaults import (
    EMBEDDING_BATCH_SIZE,
    EMBEDDING_FPS,
    TRANSCRIPT_NAME,
    TRANSCRIPTION_BATCH_SIZE,
    TRANSCRIPTION_MODEL,
)
from gblend.errors import InputError
from gblend.process.machine_limits import limit_cpus
from gblend.process.progress import progress
from gblend.schemas import Task
from gblend.schemas.checks import require_one_of
from gblend.schemas.embedding_options import Device, EmbeddingOptions, Precision
from gblend.storage.dataset_files import read_dataset_info, read_ledger
from gblend.storage.outputs import claim_output, require_writable_file
from gblend.storage.paths import PathLike, absolute

if TYPE_CHECKING:
    import ray.data

logger = logging.getLogger(__name__)

OnChange = Literal["refuse", "redo"]


class Dataset:
    """A finished dataset at a path or URL, as `preprocess` writes it. It can be passed wherever a path can.

    Methods that add a modality write it into the same directory and return the dataset. If such a call is stopped, the
    same call finishes the work. These methods use Ray Data if a cluster is connected.
    """

    def __init__(self, path: PathLike, *, counts: Mapping[str, Any] | None = None) -> None:
        self.path = absolute(path)
        """The directory."""
        self.counts = dict(counts or {})
        """Numbers of clips and shards from the call that returned this object, as ``--json`` prints them."""
        read_dataset_info(self.path)  # A wrong path fails here.

    @classmethod
    def from_arrays(
        cls,
        features: Mapping[str, Any],
        labels: Any,
        *,
        out: PathLike,
        groups: Any = None,
        splits: Any = None,
        seed: int = 0,
    ) -> "Dataset":
        """Write a dataset of features that are in memory. A clip's id is the number of its row.

        Args:
            features: By modality, a NumPy array or a tensor of shape (clips, channels) or (clips, time, channels). Or
                a list with an array for each clip, whose time may differ, and None if the clip lacks the modality.
                Names that gblend uses itself get a suffix: ``audio`` becomes ``audio_features``.
            labels: The class of each clip, as a number or text. Multi-label: a list of classes for each clip, or a
                matrix (clips, classes) of 0 and 1. For several tasks, a dictionary of these by task.
            out: Dataset directory. If it has other features under the same ids, that is an error.
            groups: The speaker, subject or video of each clip. The clips of a group stay in one split.
            splits: ``train``, ``val`` or ``test`` for each clip. Default: 60, 20 and 20 % of every class.
            seed: Seed of the default splits.
        """
        from gblend.api.arrays import write_arrays

        counts = write_arrays(features, labels, out=absolute(out), groups=groups, splits=splits, seed=int(seed))
        return cls(out, counts=counts)

    @property
    def modalities(self) -> tuple[str, ...]:
        """Names of the stored modalities, then of the added ones."""
        info = read_dataset_info(self.path)
        return (*info.features.modalities, *sorted(info.columns))

    @property
    def tasks(self) -> tuple[Task, ...]:
        """The tasks, each with its kind and its class names."""
        return read_dataset_info(self.path).tasks

    @property
    def splits(self) -> dict[str, int]:
        """Number of stored clips in each split."""
        info = read_dataset_info(self.path)
        return {split: info.counts[split].get("ok", 0) for split in info.splits}

    def ledger(self) -> pa.Table:
        """Return a row for every clip of the manifest: whether it was stored, and if not, why."""
        ledger = read_ledger(self.path)
        if ledger is None:
            raise InputError(f"{self.path} has no ledger.parquet; run `gblend preprocess` again, which writes it")
        return ledger

    def summary(self) -> "DatasetSummary":
        """Count splits, classes, failed clips and storage, and compare the splits, as ``gblend inspect`` does."""
        from gblend.inspection.inventory import take_inventory
        from gblend.inspection.inventory_text import findings, to_text

        inventory = take_inventory(self.path)
        return DatasetSummary(findings=findings(inventory), counts=inventory.to_json(), text=to_text(inventory))

    def write_contact_sheet(self, out: PathLike, *, clips: Sequence[str] = ()) -> str:
        """Draw a clip of every class, or the clips with these ids, into a PNG file. Return its path."""
        from gblend.inspection.contact_sheet import write_contact_sheet

        require_writable_file(absolute(out))
        write_contact_sheet(absolute(out), self.path, clips=tuple(clips))
        return absolute(out)

    def embed(
        self,
        encoder: Any,
        *,
        name: str,
        modality: str = "",
        text: str = "",
        fps: float = EMBEDDING_FPS,
        layers: Sequence[int] = (),
        frames: int | None = None,
        max_frames: int | None = None,
        size_px: int | None = None,
        crop: bool = True,
        deviation: bool = False,
        padding: bool = True,
        loop_s: int | None = None,
        precision: Precision = "fp32",
        batch_size: int = EMBEDDING_BATCH_SIZE,
        device: Device = "auto",
        on_change: OnChange = "refuse",
        max_cpus: int | None = None,
        accelerator_type: str | None = None,
    ) -> "Dataset":
        """Add the embeddings of a frozen, pre-trained encoder as a modality.

        Args:
            encoder: ``transformers:NAME`` for frames, audio or text, ``timm:NAME`` or ``torchvision:NAME`` for frames,
                ``torchaudio:BUNDLE`` for audio; a `Run` or its directory; or a custom callable, or its name as
                ``module:callable``.
            modality: For a run with several encoders: the one to use, such as rgb.
            name: Name of the modality: letters, digits and underscores.
            text: Column of text to encode, instead of frames or audio.
            fps: Feature vectors per second.
            layers: Blocks of the encoder whose outputs are joined, counted from 1. Later blocks are not computed.
                Middle blocks suit data that differs from the encoder's training data. Default: the last.
            frames: Most frames per clip, spread evenly over it. Default: no limit.
            max_frames: Let longer clips have more than ``frames``: a frame for every 2 s, up to this number.
            size_px: Scale every frame to this height and width. Default: as the encoder was trained.
            crop: Read the center of a frame, as in the encoder's training. Without it, the whole frame is squeezed.
            deviation: For audio: add the standard deviation over the time of each vector to its mean.
            padding: For Whisper: fill the audio up to 30 s, as in its training. Without it, short clips are faster.
            loop_s: For audio: repeat shorter clips up to this length, so that the embeddings do not reveal a clip's
                length.
            precision: auto computes in bf16 on devices where that is faster.
            batch_size: Images or texts per batch.
            device: ``auto`` takes all GPUs of this machine or of the cluster.
            on_change: What to do if the dataset has a modality of this name from another encoder.
            max_cpus: Most CPUs to take, of this machine or of a cluster. Default: all.
            accelerator_type: Use only the GPUs of a cluster with this type, by Ray's name for it, such as ``A100``.
        """
        from gblend.api.embedding import embed, name_encoder
        from gblend.embedding.embed_dataset import EmbedConfig

        config = EmbedConfig(
            data=self.path,
            encoder=name_encoder(encoder, modality, data=self.path, text=text),
            name=name,
            text=text,
            fps=fps,
            options=EmbeddingOptions(
                layers=tuple(layers) if isinstance(layers, Iterable) else (layers,),
                frames=frames,
                max_frames=max_frames,
                size_px=size_px,
                crop=crop,
                deviation=deviation,
                padding=padding,
                loop_s=loop_s,
                precision=precision,
            ),
            batch_size=batch_size,
            on_change=on_change,
        )
        with limit_cpus(max_cpus):
            return Dataset(self.path, counts=embed(config, device, accelerator_type))

    def extract(
        self,
        extractor: "gblend.Extractor | type[gblend.Extractor] | str",
        *,
        name: str,
        device: Device = "auto",
        on_change: OnChange = "refuse",
    ) -> "Dataset":
        """Add the features that a custom `Extractor` computes from every clip as a modality.

        Args:
            extractor: An instance, a class, or its name as ``module:Class``.
            name: Name of the modality: letters, digits and underscores.
            device: ``auto`` takes all GPUs of this machine or of the cluster.
            on_change: What to do if the dataset has a modality of this name from other code.
        """
        from gblend.embedding.extractor import import_extractor

        path = name_of(extractor, setting="extractor")
        import_extractor(path)  # `embed` would take any other callable for an image encoder.
        return self.embed(path, name=name, device=device, on_change=on_change)

    def transcribe(
        self,
        *,
        name: str = TRANSCRIPT_NAME,
        model: Any = TRANSCRIPTION_MODEL,
        language: str = "",
        batch_size: int = TRANSCRIPTION_BATCH_SIZE,
        device: Device = "auto",
        on_change: OnChange = "refuse",
    ) -> "Dataset":
        """Add a column with the transcript of every clip, which `embed` can encode. The dataset needs ``waveform``.

        Args:
            name: Name of the column.
            model: ``transformers:NAME`` of a Whisper, or a custom callable from samples and their rate in Hz to a list
                of (start_s, end_s, text).
            language: Language of the clips, such as ``en``. By default, the model detects it.
            batch_size: Clips per batch.
            device: ``auto`` takes all GPUs of this machine or of the cluster.
            on_change: What to do if the dataset has a text of this name from another model.
        """
        from gblend.api.embedding import transcribe
        from gblend.embedding.transcribe_dataset import TranscribeConfig

        config = TranscribeConfig(
            data=self.path,
            name=name,
            model=name_of(model, setting="model"),
            language=language,
            batch_size=batch_size,
            on_change=on_change,
        )
        return Dataset(self.path, counts=transcribe(config, device))

    def add_column(self, values: PathLike, *, name: str, on_change: OnChange = "refuse") -> "Dataset":
        """Add precomputed tensors as a modality, from a Parquet file with the columns ``clip_id`` and ``name``."""
        from gblend.embedding.column import ColumnConfig, add_column

        require_one_of("on_change", on_change, ("refuse", "redo"))
        config = ColumnConfig(data=self.path, name=name, values=absolute(values), on_change=on_change)
        with claim_output(self.path):
            summary = add_column(config)
        shape = list(summary.spec.shape)
        logger.info(f"{summary.present} of {summary.clips} clips have {name}, shape {'x'.join(map(str, shape))}")
        logger.info(
            f"{summary.shards} shards ({summary.kept_shards} kept); {summary.elsewhere} rows are for other clips"
        )
        counts = {key: value for key, value in asdict(summary).items() if key != "spec"}
        return Dataset(self.path, counts={"modality": name, "shape": shape, **counts})

    def to_ray(self, split: str | None = None, *, modalities: Sequence[str] = ()) -> "ray.data.Dataset":
        """Return the decoded clips as a dataset of Ray Data, which reads the shards in parallel.

        A row has ``clip_id``, ``split``, ``group``, the class index in ``label`` (with several tasks,
        ``label_<task>``), and for every modality its array, as in `Clip`, and ``has_<modality>``. A missing modality
        has an array of length 0. Connect first with ``ray.init()``. The clips are whole, and differ in length: for
        training, use the windows of `ClipDataset`.

        Args:
            split: ``train``, ``val`` or ``test``. Default: all.
            modalities: Modalities to decode. Default: all.
        """
        from gblend.workers.ray_dataset import read_clips

        return read_clips(self.path, split, tuple(modalities))

    def export(
        self, format: Literal["webdataset", "huggingface", "lance"], out: PathLike, *, modalities: Sequence[str] = ()
    ) -> dict[str, Any]:
        """Write the clips into a new directory, for other tools. Return their number by split.

        Each format needs the extra of the same name.
        """
        from gblend.data.export_formats import export_huggingface, export_lance, export_webdataset
        from gblend.data.export_source import ExportSource

        writers = {"webdataset": export_webdataset, "huggingface": export_huggingface, "lance": export_lance}
        require_one_of("format", format, tuple(writers))
        source = ExportSource(self.path, tuple(modalities))
        clips = {split: len(index) for split, index in source.splits.items()}
        with claim_output(absolute(out)), progress("export", "clips") as bar:
            source.after_clip = lambda done: bar.step(done, sum(clips.values()), "")
            writers[format](source, absolute(out))
        logger.info(", ".join(f"{count} clips of {split}" for split, count in clips.items()))
        if divided := source.divided_groups():
            logger.info(f"groups with clips in several splits, as in the dataset: {divided}")
        return {"clips": clips, "divided_groups": divided}

    def __fspath__(self) -> str:
        return self.path

    def __len__(self) -> int:
        return sum(self.splits.values())

    def __repr__(self) -> str:
        splits = ", ".join(f"{count} {split}" for split, count in self.splits.items())
        tasks = ", ".join(f"{task.name}: {len(task.classes)} classes" for task in self.tasks)
        return f"Dataset({self.path!r}: {splits}; {', '.join(self.modalities)}; {tasks})"


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class DatasetSummary:
    """The report of ``gblend inspect``.

    ``print`` shows it.
    """

    findings: tuple[str, ...]
    """Problems of the dataset, in sentences."""
    counts: dict[str, Any]
    """All counts and measurements, as JSON values."""
    text: str

    def __repr__(self) -> str:
        return self.text
