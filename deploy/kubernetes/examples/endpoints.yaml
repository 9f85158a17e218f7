# The credentials for endpoints-values.yaml, and a pod without privileges that uses all three endpoints.
# Replace the passwords, the store and the image.
apiVersion: v1
kind: Secret
metadata: {name: d7y-peer, namespace: d7y}
stringData:
  peer.yaml: |
    proxy:
      login: app:replace-this-password
    s3:
      keys:
        - {accessKeyId: app, secretAccessKey: replace-this-secret, access: read, buckets: [models]}
      stores:
        - {buckets: [models], endpoint: "https://store.example", region: us-east-1, accessKeyId: store, secretAccessKey: replace-the-stores-secret}
---
apiVersion: v1
kind: Secret
metadata: {name: d7y-client, namespace: default}
stringData:
  http_proxy: http://app:replace-this-password@d7y-peer.d7y:4006
  AWS_ACCESS_KEY_ID: app
  AWS_SECRET_ACCESS_KEY: replace-this-secret
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: default}
spec:
  nodeSelector: {d7y.io/installed: "true"}
  securityContext:
    runAsNonRoot: true
    runAsUser: 1000
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: client
      image: registry.example/client:1
      command: [sleep, inf]
      env:
        - {name: HF_ENDPOINT, value: "http://d7y-peer.d7y:4006"}
        - {name: AWS_ENDPOINT_URL, value: "http://d7y-peer.d7y:4006"}
        - {name: AWS_REGION, value: us-east-1}
        - {name: no_proxy, value: "d7y-peer.d7y,.svc,.cluster.local"}
      envFrom:
        - secretRef: {name: d7y-client}
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
