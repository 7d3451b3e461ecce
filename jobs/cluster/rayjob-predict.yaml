# Predictions on Kubernetes: docs/clusters.md says how to use it. Needs KubeRay 1.5.1 or newer, for the token.
#
#   kubectl apply -f jobs/cluster/rayjob-predict.yaml
#   kubectl logs -f job/gblend-predict
#
# Yours to fill in: image (jobs/cluster/Dockerfile), GPU_TYPE, sizes, paths, and a claim `gblend` of storage that many
# nodes can write (ReadWriteMany); or s3:// in place of the paths, no volumes, and in every pod the service account that
# may use the bucket (the lines with serviceAccountName).
#
# The group `cpu` decodes, and the group `gpu` runs the model, with NVIDIA's driver 580 or newer. docs/clusters.md has the
# cores that a GPU needs.
apiVersion: ray.io/v1
kind: RayJob
metadata:
  name: gblend-predict
spec:
  entrypoint: >-
    gblend predict --run /shared/runs/online /shared/videos/test --out /shared/predictions.parquet --device cuda
  shutdownAfterJobFinishes: true
  # This retry is for the loss of the head node: the job continues on a new cluster, and keeps its finished rows.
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
      - groupName: cpu  # Only these pods decode. Without them, the job waits for ever.
        replicas: 1
        minReplicas: 0
        maxReplicas: 4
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
      - groupName: gpu
        labels: {gblend-gpu: "yes"}  # keeps work for CPUs away
        # Ray's name of the GPUs, such as A10G. Without it, the autoscaler adds no pod for --accelerator-type.
        resources: {"accelerator_type:GPU_TYPE": "1"}
        replicas: 1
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
                resources:
                  requests: {cpu: "12", memory: 48Gi, ephemeral-storage: 4Gi, nvidia.com/gpu: 1}
                  limits: {cpu: "12", memory: 48Gi, nvidia.com/gpu: 1}
                volumeMounts:
                  - {name: shared, mountPath: /shared}
            volumes:
              - name: shared
                persistentVolumeClaim: {claimName: gblend}
