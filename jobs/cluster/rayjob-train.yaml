# One run on the GPUs of a Kubernetes cluster: docs/clusters.md says how to use it. Needs KubeRay 1.5.1 or newer, for the token.
#
#   kubectl apply -f jobs/cluster/rayjob-train.yaml
#   kubectl logs -f job/gblend-train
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
  name: gblend-train
spec:
  entrypoint: >-
    gblend train kinetics-r3d50 --data /shared/data --out /shared/runs/online --gpus 8
  shutdownAfterJobFinishes: true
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
        replicas: 2
        minReplicas: 0
        maxReplicas: 2
        rayStartParams: {}
        template:
          spec:
            restartPolicy: Never  # The autoscaler replaces a pod, and expects no second Ray node in it.
            # serviceAccountName: gblend
            # nodeSelector: {nvidia.com/gpu.product: NVIDIA-A10G}  # as your nodes are labelled
            containers:
              - name: ray-worker
                image: REGISTRY/gblend:gpu
                resources:  # Data in a bucket need a volume at /tmp, and fsGroup (docs/clusters.md).
                  requests: {cpu: "44", memory: 128Gi, ephemeral-storage: 4Gi, nvidia.com/gpu: 4}
                  limits: {cpu: "44", memory: 128Gi, nvidia.com/gpu: 4}
                volumeMounts:
                  - {name: shared, mountPath: /shared}
            volumes:
              - name: shared
                persistentVolumeClaim: {claimName: gblend}
      - groupName: cpu  # For the check of a cluster, which decodes videos. Training starts no such pod.
        replicas: 0
        minReplicas: 0
        maxReplicas: 1
        rayStartParams: {}
        template:
          spec:
            restartPolicy: Never  # The autoscaler replaces a pod, and expects no second Ray node in it.
            # serviceAccountName: gblend
            containers:
              - name: ray-worker
                image: REGISTRY/gblend:cpu
                resources:  # Data in a bucket need a volume at /tmp, and fsGroup (docs/clusters.md).
                  requests: {cpu: "16", memory: 32Gi, ephemeral-storage: 4Gi}
                  limits: {cpu: "16", memory: 32Gi}
                volumeMounts:
                  - {name: shared, mountPath: /shared}
            volumes:
              - name: shared
                persistentVolumeClaim: {claimName: gblend}
