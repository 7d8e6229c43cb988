{{- $jobs := .Values.jobs | default dict }}
{{- if not $jobs.serviceAccountName }}
# The Jobs' identity for object stores. It has no rights in Kubernetes.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "slotward.fullname" . }}-jobs
  labels: {{- include "slotward.labels" . | nindent 4 }}
  {{- with $jobs.serviceAccountAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
