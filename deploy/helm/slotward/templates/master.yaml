{{- if .Values.masterService.enabled }}
{{- range list "master" "replicas" }}
---
# Any ready node forwards to the right one.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "slotward.fullname" $ }}-{{ . }}
  labels: {{- include "slotward.labels" $ | nindent 4 }}
spec:
  selector: {{- include "slotward.selector" $ | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: {{ . }}}
{{- end }}
{{- end }}
