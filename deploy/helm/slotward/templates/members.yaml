{{- if eq .Values.mode "cluster" }}
{{- $name := include "slotward.fullname" . }}
{{- range $what := list "grow" "shrink" }}
{{- $spec := include "slotward.tool" (dict "root" $ "name" $what "command" (list "sh" "-c" ($.Files.Get "files/members.sh") "members.sh" $what) "env" (dict
      "NODE" (printf "%s-node" $name)
      "DOMAIN" (include "slotward.domain" $)
      "MASTERS" (toString $.Values.masters)
      "REPLICAS" (toString $.Values.replicas)
      "TLS" (include "slotward.toolTls" $))) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- if eq $what "grow" }}
  # A regular Job, not a hook: with --wait, Helm would wait for the nodes, which need this Job to become ready. A Job's
  # template is immutable, so the name includes its hash.
  name: {{ $name }}-grow-{{ $spec | sha256sum | trunc 8 }}
  {{- else }}
  # Moves slots off the pods that will be deleted. Exits immediately if there are none.
  name: {{ $name }}-shrink
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
  {{- end }}
  labels: {{- include "slotward.labels" $ | nindent 4 }}
spec:
  backoffLimit: {{ ternary 20 2 (eq $what "grow") }}
  template: {{- $spec | nindent 4 }}
{{- end }}
{{- end }}
