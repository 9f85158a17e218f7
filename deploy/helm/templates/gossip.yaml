{{- if .Values.gossip.enabled }}
apiVersion: v1
kind: Service
metadata:
  {{- include "d7y.metadata" (list . "d7y-gossip" "node") | nindent 2 }}
spec:
  {{- if eq .Values.mode "mirror" }}
  clusterIP: None
  publishNotReadyAddresses: true
  {{- else }}
  # Hosts cannot resolve the names of Services, so their peers join through the cluster IP.
  type: ClusterIP
  {{- end }}
  selector:
    {{- include "d7y.selector" "node" | nindent 4 }}
  ports:
    - {name: gossip, port: 4007, protocol: UDP}
{{- end }}
