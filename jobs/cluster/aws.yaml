# A cluster on AWS that grows with its jobs and shrinks when they are done: docs/clusters.md says how to use it.
#
#   ray up jobs/cluster/aws.yaml
#   ray dashboard jobs/cluster/aws.yaml      # leave it open: the job server is then at 127.0.0.1:8265
#   ray down jobs/cluster/aws.yaml
#
# Yours to fill in: region and zone, image (jobs/cluster/Dockerfile), and
#
# AMI      a Deep Learning Base GPU AMI of your region, with NVIDIA's driver 580 or newer, Docker and its GPU runtime:
#            aws ssm get-parameter --region us-west-2 --query Parameter.Value --output text \
#              --name /aws/service/deeplearning/ami/x86_64/base-oss-nvidia-driver-gpu-ubuntu-24.04/latest/ami-id
#          (or ...-ubuntu-22.04/...). Without one Ray takes an image of Ubuntu 18.04, whose driver is too old.
# ACCOUNT  your account's number. Create its two instance profiles first, for Ray makes none. gblend-head may start machines:
#          the managed policy AmazonEC2FullAccess, or less, and iam:PassRole on the role of gblend-node. Both may list,
#          read, write and delete in your bucket: jobs start on the head node and check data and runs there.
#          For an image in ECR, both also need the managed policy AmazonEC2ContainerRegistryReadOnly.
cluster_name: gblend
max_workers: 20
idle_timeout_minutes: 10

provider:
  type: aws
  region: us-west-2
  # One zone of that region, with the instance types below. Without it, Ray takes the next zone when one is full, and
  # AWS bills the gradients of every step between zones. With it, a job waits until this zone has a machine.
  availability_zone: us-west-2a
  cache_stopped_nodes: false  # else idle nodes are stopped, and their disks paid for, instead of given back

auth:
  ssh_user: ubuntu

# The token made by `ray get-auth-token --generate`, the same on all nodes and on the machine that submits.
# Keep the `~` of the key: with any other key, Ray 2.61 adds a mount of its own, and Docker refuses two at one path.
file_mounts:
  ~/.ray/auth_token: ~/.ray/auth_token

docker:
  image: REGISTRY/gblend:cpu
  container_name: gblend
  # A machine pulls only an image that it lacks. A second `ray up` would pull without repeating the login below, which
  # lasts 12 hours for ECR. For a new image: `ray down`, push it, `ray up`.
  pull_before_run: false
  run_options:
    - --ulimit nofile=65536:65536
    - --env RAY_AUTH_MODE=token
    - --env RAY_AUTH_TOKEN_PATH=/home/ray/.ray/auth_token

head_node_type: head
available_node_types:
  # Jobs start here, and nothing else does: no training worker and no decoder takes the head node down with it.
  head:
    resources: {"CPU": 0}
    node_config:
      InstanceType: m6i.xlarge
      ImageId: AMI
      IamInstanceProfile: {"Arn": "arn:aws:iam::ACCOUNT:instance-profile/gblend-head"}
      BlockDeviceMappings:
        - {"DeviceName": /dev/sda1, "Ebs": {"VolumeSize": 100, "VolumeType": gp3}}
  # For preprocess. Spot: a node that is taken away costs the shards it was at, which are made again.
  cpu:
    resources: {}
    max_workers: 16
    node_config:
      InstanceType: c6i.4xlarge
      ImageId: AMI
      IamInstanceProfile: {"Arn": "arn:aws:iam::ACCOUNT:instance-profile/gblend-node"}
      InstanceMarketOptions: {"MarketType": spot}
      BlockDeviceMappings:  # The image, and a video for each core; the 16 longest of EPIC-KITCHENS have up to 260 GB.
        - {"DeviceName": /dev/sda1, "Ebs": {"VolumeSize": 350, "VolumeType": gp3}}
  # For train, compare and tune: --gpus 8 asks for two of them.
  gpu:
    resources: {}
    labels: {gblend-gpu: "yes"}  # keeps work for CPUs away
    max_workers: 4
    docker:
      worker_image: REGISTRY/gblend:gpu
    node_config:
      InstanceType: g5.12xlarge  # four A10G of 24 GB, 48 CPUs
      ImageId: AMI
      IamInstanceProfile: {"Arn": "arn:aws:iam::ACCOUNT:instance-profile/gblend-node"}
      BlockDeviceMappings:
        - {"DeviceName": /dev/sda1, "Ebs": {"VolumeSize": 200, "VolumeType": gp3}}

# On the machine, before the image: a user who may call Docker. Ray only runs `docker pull`, so a private registry needs
# a login here. This one is for ECR, whose REGISTRY is ACCOUNT.dkr.ecr.us-west-2.amazonaws.com.
initialization_commands:
  - sudo usermod -aG docker $USER
  # - aws ecr get-login-password --region us-west-2 | docker login --username AWS --password-stdin REGISTRY

# Everything is in the image but what the autoscaler calls AWS with.
setup_commands: []
head_setup_commands:
  - pip install -c /home/ray/gblend/constraints.txt boto3
head_start_ray_commands:
  - ray stop
  - ray start --head --port=6379 --dashboard-host=127.0.0.1 --autoscaling-config=~/ray_bootstrap_config.yaml
worker_start_ray_commands:
  - ray stop
  - ray start --address=$RAY_HEAD_IP:6379
