{{- $name := include "slotward.fullname" . }}
{{- with .Values.backup }}
{{- if .store }}
{{- $words := concat (list "slotward" "backup" .store "--cluster" (printf "%s:6379" $name)) (include "slotward.toolTls" $ | splitList " " | compact) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {{- include "slotward.labels" $ | nindent 4 }}
spec:
  schedule: {{ .schedule | quote }}
  # A continuous backup (`follow`) runs until the next one replaces it.
  concurrencyPolicy: {{ ternary "Replace" "Forbid" .follow }}
  startingDeadlineSeconds: 3600
  jobTemplate:
    spec:
      backoffLimit: 5
      template:
        {{- include "slotward.tool" (dict "root" $ "name" "backup" "command" (ternary (append $words "--follow") $words .follow)
              "secretName" .secretName "claimName" .claimName) | nindent 8 }}
{{- end }}
{{- end }}
{{- with .Values.restore }}
{{- if .store }}
{{- $words := concat (list "slotward" "restore" .store "--cluster" (printf "%s-node-0.%s:6379" $name (include "slotward.domain" $))) (include "slotward.toolTls" $ | splitList " " | compact) }}
{{- if .toTime }}
{{- $words = concat $words (list "--to-time" .toTime) }}
{{- end }}
{{- $spec := include "slotward.tool" (dict "root" $ "name" "restore" "command" $words "secretName" .secretName "claimName" .claimName) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore-{{ $spec | sha256sum | trunc 8 }}
  labels: {{- include "slotward.labels" $ | nindent 4 }}
spec:
  # The restore fails until the nodes are serving, and if they already hold data.
  backoffLimit: 20
  template: {{- $spec | nindent 4 }}
{{- end }}
{{- end }}
