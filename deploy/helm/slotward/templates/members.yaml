{{- $name := include "slotward.fullname" . }}
{{- $counts := dict "node" (include "slotward.nodeCount" .) "sentinel" .Values.sentinels.count }}
{{- $command := list "slotward" "cluster" "apply" "--run-id=$(JOB_UID)" "--discard-stale-keys"
      (printf "--sentinels=%s" (include "slotward.addresses" (dict "root" . "component" "sentinel" "count" $counts.sentinel) | replace " " ","))
      (ternary (printf "--masters=%d" (int .Values.masters)) (printf "--group=%v" (get .Values.settings "shard-name" | default "mymaster")) (eq .Values.mode "cluster"))
      (ternary "--allow-eviction" "" (eq (toString .Values.allowEviction) "true"))
      (ternary "--keep-slots" "" (eq (toString .Values.rebalance) "false")) }}
{{- $command = concat $command (include "slotward.toolOptions" . | splitList " ")
      (include "slotward.addresses" (dict "root" . "component" "node" "count" $counts.node) | splitList " ") | compact }}
{{- /* The hook also replaces an unfinished one from a failed upgrade. */}}
{{- $mayShrink := lookup "batch/v1" "Job" .Release.Namespace (printf "%s-shrink" $name) }}
{{- range $component, $count := $counts }}
{{- $set := lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-%s" $name $component) }}
{{- if or (not $set) (gt (int $set.spec.replicas) (int $count)) }}{{ $mayShrink = true }}{{ end }}
{{- end }}
{{- /* It also runs before the memory limit or its policy changes, to check that the keys fit. */}}
{{- $nodes := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-node" $name) }}
{{- $installed := dig "spec" "template" "metadata" "annotations" "slotward.dev/settings" "" $nodes }}
{{- if and $nodes (not $installed) }}
{{- fail "this release has a chart before 0.5.0: upgrade it to chart 0.5.0 first" }}
{{- end }}
{{- $desired := index (include "slotward.config" . | fromYaml).data "slotward.conf" }}
{{- $pattern := "(?m)^maxmemory(-policy)? .*$" }}
{{- $changesMemory := not (deepEqual (regexFindAll $pattern $installed -1) (regexFindAll $pattern $desired -1)) }}
{{- $hook := append $command "--before-scale-in" }}
{{- with include "slotward.maxmemory" . }}
{{- $hook = concat $hook (list (print "--next-maxmemory=" .) (print "--next-maxmemory-policy=" (get $.Values.settings "maxmemory-policy" | default "noeviction"))) }}
{{- end }}
{{- $spec := include "slotward.tool" (dict "root" . "name" "grow" "command" $command) }}
# Forms the cluster and adds new pods. It is not a hook: with --wait, Helm would wait for the nodes, which need this Job
# to become ready. Each revision has its own Job.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-grow-{{ print $spec .Release.Revision | sha256sum | trunc 8 }}
  labels: {{- include "slotward.labels" . | nindent 4 }}
spec:
  backoffLimit: 20
  template: {{- $spec | nindent 4 }}
---
# Takes slots, roles and votes off the pods that will be deleted. It fails if it cannot confirm that, or if
# the keys exceed the new maxmemory.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-shrink
  labels: {{- include "slotward.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ if or $mayShrink $changesMemory }}pre-upgrade,{{ end }}pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 6
  template: {{- include "slotward.tool" (dict "root" . "name" "shrink" "isHook" true "command" $hook) | nindent 4 }}
