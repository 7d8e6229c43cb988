{{- $name := include "slotward.fullname" . }}
{{- if .Values.metrics.podMonitor.enabled }}
{{- if .Values.auth.enabled }}
# A PodMonitor accepts a user name only from a Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-metrics
  labels: {{- include "slotward.labels" . | nindent 4 }}
data: {username: {{ b64enc "default" }}}
---
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- include "slotward.labels" . | nindent 4 }}
    {{- with .Values.metrics.podMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "slotward.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      interval: {{ .Values.metrics.podMonitor.interval }}
      {{- if .Values.auth.enabled }}
      basicAuth:
        username: {name: {{ $name }}-metrics, key: username}
        password: {name: {{ .Values.auth.secretName | quote }}, key: {{ .Values.auth.passwordKey | quote }}}
      {{- end }}
      {{- if .Values.tls.secretName }}
      scheme: https
      # Prometheus scrapes by IP address, but the certificates contain DNS names.
      tlsConfig: {insecureSkipVerify: true}
      {{- end }}
      relabelings:
        # The alerting rules match this job name and group by the cluster label.
        - {targetLabel: job, replacement: slotward}
        - {targetLabel: cluster, replacement: {{ $name }}}
{{- end }}
{{- if .Values.metrics.rules.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels:
    {{- include "slotward.labels" . | nindent 4 }}
    {{- with .Values.metrics.rules.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- .Files.Get "files/rules.yml" | nindent 2 }}
{{- end }}
