"""A user's project with a ``schemas/``, a ``jobs/`` and a ``pipelines/`` of its own, and a loss that imports them."""

from pathlib import Path

FILES = {
    "schemas/__init__.py": "OWNER = 'user'",
    "pipelines/__init__.py": "OWNER = 'user'",
    "jobs/__init__.py": "OWNER = 'user'",
    "losses.py": """
import jobs, pipelines, schemas
import torch.nn.functional as F

assert jobs.OWNER == pipelines.OWNER == schemas.OWNER == "user"

def loss(logits, labels):
    return F.cross_entropy(logits, labels, reduction="none")
""",
}

LOSS = "--loss.callable losses:loss"
"""Flag with which training imports the loss in every worker."""


def write_folders(project: Path) -> None:
    for name, text in FILES.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
