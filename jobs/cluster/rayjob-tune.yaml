# A search for a schedule on the GPUs of a Kubernetes cluster: docs/clusters.md says how to use it. Needs KubeRay 1.5.1 or newer, for the token.
#
#   kubectl apply -f jobs/cluster/rayjob-tune.yaml
#   kubectl logs -f job/gblend-tune
#
# It is the search of docs/guides/kinetics.md, on frames and audio. On Kinetics-400, it takes an estimated
# 155 to 245 H200 hours, or 3.6 to 5.7 runs. An A10G or L4 is slower, by a factor that we have not measured: to project
# one such run on your GPUs, add --epoch-passes 1 --dry-run to rayjob-train.yaml. To predict with the winner's model,
# give rayjob-predict.yaml --run /shared/search. A dataset in a bucket is copied to each node if it fits --cache-gib
# (100); then mount a volume of its size at /tmp.
#
# Yours to fill in: image (jobs/cluster/Dockerfile), GPU_TYPE, sizes, paths, and a claim `gblend` of storage that many
# nodes can write (ReadWriteMany); or s3:// in place of the paths, no volumes, and in every pod the service account that
# may use the bucket (the lines with serviceAccountName).
#
# GPUs of 24 GB or more, such as A10G or L4, four to a node of 48 CPUs, with NVIDIA's driver 580 or newer. docs/gpus.md has
# the settings that --gpus chooses for them; BatchNorm needs no synchronization between the nodes.
apiVersion: ray.io/v1
kind: RayJob
metadata:
  name: gblend-tune
spec:
  entrypoint: >-
    gblend tune kinetics-r3d50 --data /shared/data --out /shared/search --space schedules --num-samples 8 --no-retrain
    --epoch-passes 1 --gpus 8 --max-concurrent 2
  shutdownAfterJobFinishes: true
  # Two trials of eight GPUs train side by side; a search that is submitted again keeps those that ended.
  # The job replaces lost workers itself (--restarts). This retry is for the loss of the head node: the job continues on
  # a new cluster from its last save. Use 0 if a useless retry after an error costs too much.
  # KubeRay 1.7 fails a job for good after 300 s without the dashboard, unless its operator has a larger
  # RAYJOB_STATUS_CHECK_TIMEOUT_SECONDS.
  backoffLimit: 1
  rayClusterSpec:
    rayVersion: "2.61.0"
    authOptions:
      mode: token
    enableInTreeAutoscaling: true
    headGroupSpec:
      # The job starts here, and nothing else does: no worker takes the head node down with it.
      rayStartParams:
        num-cpus: "0"
      template:
        spec:
          # serviceAccountName: gblend
          containers:
            - name: ray-head
              image: REGISTRY/gblend:cpu
              resources:
                requests: {cpu: "2", memory: 8Gi}
                limits: {cpu: "2", memory: 8Gi}
              volumeMounts:
                - {name: shared, mountPath: /shared}
          volumes:
            - name: shared
              persistentVolumeClaim: {claimName: gblend}
    workerGroupSpecs:
      - groupName: gpu
        labels: {gblend-gpu: "yes"}  # keeps work for CPUs away
        # Ray's name of the GPUs, such as A10G. Without it, the autoscaler adds no pod for --accelerator-type.
        resources: {"accelerator_type:GPU_TYPE": "1"}
        # KubeRay starts the job only when all replicas run, so with 0, a wrong path costs no GPU. The search then asks
        # for its pods. Raise it for another entrypoint, for an elastic run (--min-workers), or without
        # --max-concurrent: such jobs count only on the pods that exist.
        replicas: 0
        minReplicas: 0
        maxReplicas: 4
        rayStartParams: {}
        template:
          spec:
            restartPolicy: Never  # The autoscaler replaces a pod, and expects no second Ray node in it.
            # serviceAccountName: gblend
            # nodeSelector: {nvidia.com/gpu.product: NVIDIA-A10G}  # as your nodes are labelled
            containers:
              - name: ray-worker
                image: REGISTRY/gblend:gpu
                resources:  # The disk is for Ray's logs, and the 1 GB of indexes if Kinetics is in a bucket.
                  requests: {cpu: "44", memory: 128Gi, ephemeral-storage: 4Gi, nvidia.com/gpu: 4}
                  limits: {cpu: "44", memory: 128Gi, nvidia.com/gpu: 4}
                volumeMounts:
                  - {name: shared, mountPath: /shared}
            volumes:
              - name: shared
                persistentVolumeClaim: {claimName: gblend}
