# Takes the taint d7y.io/cold off each node once its peer has the cluster's images: docs/how-to/kubernetes.md.
# The peer runs on the host, and so does `d7y`, with the host's peer.yaml and secret.
apiVersion: v1
kind: ServiceAccount
metadata: {name: d7y-warm-up, namespace: kube-system}
---
# Roles cannot say "its own Node": this account may patch all of them.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: d7y-warm-up}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: d7y-warm-up}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: d7y-warm-up}
subjects:
  - {kind: ServiceAccount, name: d7y-warm-up, namespace: kube-system}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: d7y-warm-up, namespace: kube-system}
spec:
  selector:
    matchLabels: {app: d7y-warm-up}
  template:
    metadata:
      labels: {app: d7y-warm-up}
    spec:
      serviceAccountName: d7y-warm-up
      # The host's name and address are the peer's.
      hostNetwork: true
      tolerations:
        - operator: Exists
      initContainers:
        - name: warm-up
          # Any image with a C library that is as new as the host's.
          image: docker.io/library/debian:stable-slim
          command: [/usr/local/bin/d7y, warm-up, --timeout, 10m, --untaint, d7y.io/cold]
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          volumeMounts:
            - {name: program, mountPath: /usr/local/bin/d7y, readOnly: true}
            - {name: configuration, mountPath: /etc/d7y, readOnly: true}
            - {name: state, mountPath: /var/lib/d7y, readOnly: true}
      containers:
        - {name: done, image: "registry.k8s.io/pause:3.10"}
      volumes:
        - {name: program, hostPath: {path: /usr/local/bin/d7y, type: File}}
        - {name: configuration, hostPath: {path: /etc/d7y, type: Directory}}
        - {name: state, hostPath: {path: /var/lib/d7y, type: Directory}}
