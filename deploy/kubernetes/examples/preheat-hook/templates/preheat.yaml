# If the preheat fails, `helm upgrade` fails before it changes the Deployment.
# The Secret d7y-preheat holds `token` and `ca.crt`: docs/how-to/kubernetes.md.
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
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: preheat
          image: {{ quote .Values.d7yImage }}
          command: [d7y, preheat, {{ quote .Values.image }}, --scope, all-peers, --timeout, 4m, --token-file, /login/token]
          {{- with .Values.nodeSelector }}
          args: [--selector, "{{ range $at, $key := keys . | sortAlpha }}{{ if $at }},{{ end }}{{ $key }}={{ get $.Values.nodeSelector $key }}{{ end }}"]
          {{- end }}
          env:
            - {name: D7Y_MANAGER, value: "d7y-manager.d7y:8080"}
            - {name: D7Y_MANAGER_CA, value: /login/ca.crt}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: login, mountPath: /login, readOnly: true}
      volumes:
        - {name: login, secret: {secretName: d7y-preheat}}
