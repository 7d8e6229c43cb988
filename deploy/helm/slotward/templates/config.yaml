{{- /* The configuration files, as `data` of a YAML document. */}}
{{- define "slotward.config" }}
{{- $settings := deepCopy .Values.settings }}
{{- with include "slotward.maxmemory" . }}
{{- if not (hasKey $settings "maxmemory") }}{{ $_ := set $settings "maxmemory" . }}{{ end }}
{{- end }}
data:
  slotward.conf: |
    {{- include "slotward.ports" (dict "root" . "port" 6379) | trim | nindent 4 }}
    sentinels {{ include "slotward.sentinels" . }}
    {{- if .Values.masterService.enabled }}
    proxy-port 6380
    proxy-read-port 6381
    {{- end }}
    {{- if include "slotward.region" . }}
    region-port 7443
    region-name {{ .Values.region.name }}
    region-announce {{ .Values.region.announce | default (printf "%s-region.%s.svc.%s:7443" (include "slotward.fullname" .) .Release.Namespace .Values.clusterDomain) }}
    region-cert-file /run/region/tls.crt
    region-key-file /run/region/tls.key
    region-ca-cert-file /run/region/ca.crt
    {{- end }}
    {{- with include "slotward.tier" . }}
    tier-dir /tier
    {{- /* The rest is for the file system. */}}
    tier-size {{ div (mul (include "slotward.bytes" . | int64) 9) 10 }}
    {{- end }}
    {{- if eq .Values.mode "cluster" }}
    cluster-enabled yes
    {{- end }}
    {{- include "slotward.settings" (dict "root" . "path" "settings" "settings" $settings) | trim | nindent 4 }}
  sentinel.conf: |
    {{- include "slotward.ports" (dict "root" . "port" 26379) | trim | nindent 4 }}
    seeds {{ include "slotward.sentinels" . }}
    {{- include "slotward.settings" (dict "root" . "path" "sentinels.settings" "settings" .Values.sentinels.settings) | trim | nindent 4 }}
{{- end }}
{{- include "slotward.check" . }}
{{- $name := include "slotward.fullname" . }}
{{- $files := (include "slotward.config" . | fromYaml).data }}
# A record of the release's mode and restore. Pods read their settings from their own annotation.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "slotward.labels" . | nindent 4 }}
  annotations: {slotward.dev/restore: {{ include "slotward.restoreId" . | quote }}}
data: {{- toYaml $files | nindent 2 }}
