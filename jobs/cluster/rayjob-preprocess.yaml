# Clips to shards on Kubernetes: docs/clusters.md says how to use it. Needs KubeRay 1.5.1 or newer, for the token.
#
#   kubectl apply -f jobs/cluster/rayjob-preprocess.yaml
#   kubectl logs -f job/gblend-preprocess
#
# Yours to fill in: image (jobs/cluster/Dockerfile), sizes, paths, and a claim `gblend` of storage that many nodes can
# write (ReadWriteMany); or s3:// in place of the paths, no volumes, and in every pod the service account that may use
# the bucket (the lines with serviceAccountName).
apiVersion: ray.io/v1
kind: RayJob
metadata:
  name: gblend-preprocess
spec:
  entrypoint: >-
    gblend preprocess --recipe kinetics-r3d50 --manifest /shared/clips.parquet --videos /shared/videos --out /shared/data
  shutdownAfterJobFinishes: true
  # The loss of the head node ends a job; it is submitted again, on a new cluster, and goes on: what was finished is kept.
  # KubeRay 1.7 fails a job for good after 300 s without the dashboard, unless its operator has a larger
  # RAYJOB_STATUS_CHECK_TIMEOUT_SECONDS.
  backoffLimit: 2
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
      - groupName: cpu
        replicas: 1
        minReplicas: 0
        maxReplicas: 16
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
