{{- if eq .Values.mode "host" }}
# The driver of model volumes. Each node's snapshotter serves it.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  {{- include "d7y.clusterMetadata" (list . "d7y.io" "node") | nindent 2 }}
  # A restarted kubelet needs this object to restart a pod's containers. The uninstall Job deletes it, unless a pod has a volume.
  annotations: {helm.sh/resource-policy: keep}
spec:
  volumeLifecycleModes: [Ephemeral]
  attachRequired: false
  podInfoOnMount: true
  fsGroupPolicy: None
  # The kubelet then repeats its call at each sync of the pod, with the current Secret and tokens.
  requiresRepublish: true
  # For the attributes roleArn and podIdentity.
  tokenRequests:
    - {audience: sts.amazonaws.com, expirationSeconds: 86400}
    - {audience: pods.eks.amazonaws.com, expirationSeconds: 86400}
{{- end }}
