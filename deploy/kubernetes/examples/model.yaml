# A gated model in two pods, under the restricted Pod Security standard. Create the Secret first:
#   kubectl create secret generic hub --from-literal=HF_TOKEN=hf_...
apiVersion: apps/v1
kind: Deployment
metadata: {name: model}
spec:
  replicas: 2
  selector: {matchLabels: {app: model}}
  template:
    metadata: {labels: {app: model}}
    spec:
      nodeSelector: {d7y.io/installed: "true"}
      securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: server
          image: registry.example/busybox:1
          command: [sleep, inf]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: model, mountPath: /model}]
      volumes:
        - name: model
          csi:
            driver: d7y.io
            volumeAttributes: {source: "hf://org/gated@main"}
            nodePublishSecretRef: {name: hub}
