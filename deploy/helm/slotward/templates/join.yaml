{{- with dig "region" "join" "" .Values.AsMap }}
{{- if not (include "slotward.region" $) }}
{{- fail "\n\nregion.join needs region.name and region.secretName." }}
{{- end }}
{{- $name := include "slotward.fullname" $ }}
{{- $nodes := include "slotward.addresses" (dict "root" $ "component" "node" "count" (include "slotward.nodeCount" $)) }}
{{- $command := list "slotward" "cluster" "join" "--if-independent" (printf "--peer=%s" .) (printf "--cluster=%s" (replace " " "," $nodes)) }}
{{- $command = concat $command (include "slotward.toolOptions" $ | splitList " ") | compact }}
{{- $spec := include "slotward.tool" (dict "root" $ "name" "join" "command" $command) }}
# Joins the active regions. It fails, and is retried, until both sides are ready. It never replaces data.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-join-{{ print $spec $.Release.Revision | sha256sum | trunc 8 }}
  labels: {{- include "slotward.labels" $ | nindent 4 }}
spec:
  backoffLimit: 20
  template: {{- $spec | nindent 4 }}
{{- end }}
