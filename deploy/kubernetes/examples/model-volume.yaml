# A ModelPack from a registry as a read-only volume. It needs containerd 2.1 or newer, and Kubernetes with image volumes enabled.
apiVersion: v1
kind: Pod
metadata: {name: model, namespace: default}
spec:
  nodeSelector: {d7y.io/installed: "true"}
  securityContext: {runAsNonRoot: true, runAsUser: 1000}
  containers:
    - name: server
      image: registry.example/busybox:1
      command: [sleep, inf]
      volumeMounts: [{name: model, mountPath: /model}]
  volumes:
    - name: model
      image: {reference: "registry.example/models/llama:1"}
