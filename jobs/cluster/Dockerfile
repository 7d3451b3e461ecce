# The image of every node, head and workers: Ray's own with the pinned packages of constraints.txt and gblend in it.
#
#   docker build -f jobs/cluster/Dockerfile -t REGISTRY/gblend:cpu .
#   docker build -f jobs/cluster/Dockerfile -t REGISTRY/gblend:gpu --build-arg BASE=rayproject/ray:2.61.0-py311-gpu .
#   docker push REGISTRY/gblend:cpu
#   docker push REGISTRY/gblend:gpu
#
# The image keeps the Ray of its base, which may be 2.55 or newer. Give the RayJobs the same rayVersion.
# All nodes of a cluster must have the same Python and Ray, so both bases differ in their platform alone. PyTorch's
# packages bring CUDA's libraries with them; the GPU base adds the settings by which NVIDIA's container runtime lets it
# see the driver (580 or newer, for CUDA 13).
#
# The wheels of PyAV and pillow-heif contain code under the GPL. Its terms apply if you distribute the image.
ARG BASE=rayproject/ray:2.61.0-py311-cpu
FROM ${BASE}

# g++ is for torch.compile; the base takes it away again where there is no CUDA. Without the RDMA libraries, NCCL uses
# TCP between nodes. They have not been tried on a network with RDMA, and EFA also needs the plugin aws-ofi-nccl.
RUN sudo apt-get update \
    && sudo apt-get install -y --no-install-recommends g++ ibverbs-providers libibverbs1 librdmacm1 \
    && sudo rm -rf /var/lib/apt/lists/*

# What gblend needs, before gblend: a change of ours then leaves these gigabytes as they are.
ARG EXTRAS=backbones,s3,tensorboard,tune
WORKDIR /home/ray/gblend
COPY --chown=ray pyproject.toml constraints.txt ./
RUN pip install --no-cache-dir -c constraints.txt setuptools wheel \
    && python -c "import sys, tomllib; project = tomllib.load(open('pyproject.toml', 'rb'))['project']; extras = project['optional-dependencies']; print(*project['dependencies'], *(one for name in filter(None, sys.argv[1].split(',')) for one in extras[name]), sep='\n')" "${EXTRAS}" > requirements.txt \
    && pip install --no-cache-dir -c constraints.txt -r requirements.txt

# The versions in the base cannot be imported with the pinned cryptography.
RUN pip install --no-cache-dir -c constraints.txt --upgrade pyOpenSSL adlfs

COPY --chown=ray README.md LICENSE ./
COPY --chown=ray schemas schemas
COPY --chown=ray pipelines pipelines
COPY --chown=ray gblend gblend
COPY --chown=ray jobs jobs
RUN pip install --no-cache-dir --no-deps --no-build-isolation . \
    && cd / && gblend --help && python -c "import av, cv2, ray.train, torch, torchaudio, torchvision"

WORKDIR /home/ray
ENV OMP_NUM_THREADS=1
