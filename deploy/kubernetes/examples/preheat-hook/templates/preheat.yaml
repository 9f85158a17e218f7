# If the preheat fails, `helm upgrade` fails before it changes the Deployment. Allow it once:
#   kubectl -n d7y create rolebinding RELEASE --role d7y-preheat --serviceaccount NAMESPACE:RELEASE-preheat
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-preheat
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-weight: "-1"}
---
# The gate reads the Deployment that the upgrade will apply, so it warms exactly that pod's nodes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-preheat
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-weight: "-1"}
data:
  deployment.yaml: {{ include (print .Template.BasePath "/deployment.yaml") . | toJson }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-preheat
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      serviceAccountName: {{ .Release.Name }}-preheat
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: preheat
          image: {{ quote .Values.d7yImage }}
          command: [d7y, preheat, -f, /manifests, --min-share, 100%, --timeout, 4m]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: manifests, mountPath: /manifests, readOnly: true}
      volumes:
        - {name: manifests, configMap: {name: {{ .Release.Name }}-preheat}}
