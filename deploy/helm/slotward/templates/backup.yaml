{{- $name := include "slotward.fullname" . }}
{{- with .Values.backup }}
{{- if .store }}
{{- $words := concat (list "slotward" "backup" .store "--cluster" (printf "%s:6379" $name)) (include "slotward.toolOptions" $ | splitList " " | compact) }}
{{- if .keep }}
{{- $words = append $words (printf "--keep=%v" .keep) }}
{{- end }}
{{- range .recipients }}
{{- $words = append $words (printf "--recipient=%s" .) }}
{{- end }}
{{- if .allowPlaintext }}
{{- $words = append $words "--allow-plaintext" }}
{{- else if and (include "slotward.encryption" $) (not .recipients) }}
{{- fail "\n\nThe nodes encrypt their files, and the backups would be plaintext. Set backup.recipients to a list of public keys from age-keygen, or accept that with backup.allowPlaintext=true." }}
{{- end }}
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
{{- /* The ConfigMap records the last source. An existing Job keeps its immutable template. */}}
{{- $id := include "slotward.restoreId" $ }}
{{- $config := lookup "v1" "ConfigMap" $.Release.Namespace $name }}
{{- $job := and $id (lookup "batch/v1" "Job" $.Release.Namespace (printf "%s-restore-%s" $name $id)) }}
{{- if and $id (or $.Release.IsInstall $job (ne $id (dig "metadata" "annotations" "slotward.dev/restore" $id $config))) }}
{{- $words := concat (list "slotward" "restore" .store "--cluster" (printf "%s:6379" $name)) (include "slotward.toolOptions" $ | splitList " " | compact) }}
{{- if .toTime }}
{{- $words = concat $words (list "--to-time" .toTime) }}
{{- end }}
{{- if .name }}
{{- $words = append $words (printf "--name=%s" .name) }}
{{- end }}
{{- if .allowPlaintext }}
{{- $words = append $words "--allow-plaintext" }}
{{- end }}
{{- if include "slotward.encryption" $ }}
{{- $words = append $words "--encryption-key-file=/run/encryption/keys" }}
{{- end }}
{{- $spec := include "slotward.tool" (dict "root" $ "name" "restore" "command" $words "secretName" .secretName "claimName" .claimName) }}
{{- $spec = dig "metadata" "annotations" "slotward.dev/template" $spec $job }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore-{{ $id }}
  annotations: {slotward.dev/template: {{ toJson $spec }}}
  labels: {{- include "slotward.labels" $ | nindent 4 }}
spec:
  # The restore fails until the nodes are serving, and if they already hold data.
  backoffLimit: 20
  template: {{- $spec | nindent 4 }}
{{- end }}
{{- end }}
