{{/* Prefix of all resource names. */}}
{{- define "slotward.fullname" -}}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride | trunc 40 | trimSuffix "-" }}
{{- else if contains (default .Chart.Name .Values.nameOverride) .Release.Name }}{{ .Release.Name | trunc 40 | trimSuffix "-" }}
{{- else }}{{ printf "%s-%s" .Release.Name (default .Chart.Name .Values.nameOverride) | trunc 40 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{/* Selector labels. These must never change. */}}
{{- define "slotward.selector" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "slotward.labels" -}}
{{ include "slotward.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "slotward.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The headless Service's domain, which gives each pod a stable DNS name. */}}
{{- define "slotward.domain" -}}
{{ include "slotward.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "slotward.nodeCount" -}}
{{- if eq .Values.mode "cluster" }}{{ mul .Values.masters (add 1 .Values.replicas) }}{{ else }}{{ add 1 .Values.replicas }}{{ end }}
{{- end }}

{{/* The first three sentinels are the seeds. Listing all would restart every pod whenever their count changes. */}}
{{- define "slotward.sentinels" -}}
{{- include "slotward.addresses" (dict "root" . "component" "sentinel" "count" (min 3 (int .Values.sentinels.count))) }}
{{- end }}

{{/* Converts a Kubernetes quantity to bytes. */}}
{{- define "slotward.bytes" -}}
{{- $units := dict "" 1 "k" 1000 "M" 1000000 "G" 1000000000 "T" 1000000000000 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $text := ternary (int64 . | toString) (toString .) (kindIs "float64" .) }}
{{- $number := regexFind "^[0-9]+([.][0-9]+)?" $text }}
{{- $unit := trimPrefix $number $text }}
{{- if or (not $number) (not (hasKey $units $unit)) }}
{{- fail (printf "resources.limits.memory: '%s' is no amount of memory; use a quantity such as 4Gi" $text) }}
{{- end }}
{{- mulf (float64 $number) (get $units $unit) | floor | int64 }}
{{- end }}

{{/* Renders settings as configuration file lines. YAML turns 0770 into 504, 1.10 into 1.1 and off into false, so a
setting that takes text must be a string. Numbers are exact up to 2^53. */}}
{{- define "slotward.settings" -}}
{{- $texts := .root.Files.Lines "files/text-settings.txt" }}
{{- range $name, $value := .settings }}
{{- $isInexact := and (kindIs "float64" $value) (ge (float64 $value) 9007199254740992.0) }}
{{- if and (not (kindIs "string" $value)) (or (has $name $texts) $isInexact) }}
{{- fail (printf "\n\n%s.%s was read by YAML as %s: put its value in quotes, or use --set-string." $.path $name (toJson $value)) }}
{{- end }}
{{ $name }} {{ if kindIs "bool" $value }}{{ ternary "yes" "no" $value }}{{ else if kindIs "string" $value }}{{ $value | default "\"\"" }}{{ else }}{{ toJson $value }}{{ end }}
{{- end }}
{{- end }}

{{/* The nodes' maxmemory; empty without one. By default it follows the memory table in docs/operate/guarantees.md, in
thousandths of maxmemory and MiB, as a node does. */}}
{{- define "slotward.maxmemory" -}}
{{- $settings := .Values.settings }}
{{- $limit := dig "limits" "memory" "" .Values.resources }}
{{- $bytes := $limit | default "0" | include "slotward.bytes" | int64 }}
{{- if hasKey $settings "maxmemory" }}
{{- $own := toJson $settings.maxmemory | trimAll "\"" }}
{{- if and $limit (regexMatch "^[0-9]+%$" $own) }}{{ mul (div $bytes 100) (trimSuffix "%" $own | atoi) }}{{ else }}{{ $own }}{{ end }}
{{- else if and $limit .Values.maxmemoryPercent }}
{{- div (mul $bytes .Values.maxmemoryPercent) 100 }}
{{- else if $limit }}
{{- $share := add 1250 70 70 }}
{{- $fixed := add 32 8 8 }}
{{- if has (get $settings "appendonly" | toString | lower) (list "yes" "true") }}
{{- $fixed = add $fixed 64 }}
{{- end }}
{{- if or (include "slotward.tier" .) (hasKey $settings "tier-dir") }}
{{- $share = add $share 10 }}
{{- $fixed = add $fixed 8 }}
{{- end }}
{{- if or (include "slotward.region" .) (hasKey $settings "region-port") }}
{{- $share = add $share 250 }}
{{- $fixed = add $fixed 32 }}
{{- end }}
{{- $mib := div $bytes 1048576 }}
{{- mul (max (div (mul (sub $mib $fixed) 1000) $share) (div $mib 4) 1) 1048576 }}
{{- end }}
{{- end }}

{{/* Port and TLS settings of nodes and sentinels. With TLS, `port` becomes the TLS port. */}}
{{- define "slotward.ports" -}}
{{- if .root.Values.tls.secretName }}
port 0
tls-port {{ .port }}
tls-cert-file /run/tls/tls.crt
tls-key-file /run/tls/tls.key
tls-ca-cert-file /run/tls/ca.crt
tls-auth-clients {{ .root.Values.tls.authClients }}
tls-replication yes
tls-cluster yes
tls-auto-reload-interval 60
{{- else }}
port {{ .port }}
{{- end }}
http-port {{ .root.Values.httpPort }}
{{- end }}

{{/* The Secret with the encryption keys, if any. With --reuse-values, the section may be missing. */}}
{{- define "slotward.encryption" -}}
{{- dig "encryption" "secretName" "" .Values.AsMap }}
{{- end }}

{{/* The size of the tier's volume, if any. With --reuse-values, the section may be missing. */}}
{{- define "slotward.tier" -}}
{{- dig "tier" "size" "" .Values.AsMap }}
{{- end }}

{{/* Passwords are read from files, because environment variables leak easily. */}}
{{- define "slotward.secretEnv" -}}
{{- if .Values.auth.enabled }}
- {name: SLOTWARD_REQUIREPASS_FILE, value: /run/auth/password}
- {name: SLOTWARD_MASTERAUTH_FILE, value: /run/auth/password}
{{- end }}
{{- if include "slotward.encryption" . }}
- {name: SLOTWARD_ENCRYPTION_KEY_FILE, value: /run/encryption/keys}
{{- end }}
{{- end }}

{{/* Mount whole directories: subPath mounts do not receive Secret updates. */}}
{{- define "slotward.secretMounts" -}}
{{- if .Values.auth.enabled }}
- {name: auth, mountPath: /run/auth, readOnly: true}
{{- end }}
{{- if .Values.tls.secretName }}
- {name: tls, mountPath: /run/tls, readOnly: true}
{{- end }}
{{- if include "slotward.encryption" . }}
- {name: encryption, mountPath: /run/encryption, readOnly: true}
{{- end }}
{{- end }}

{{- define "slotward.secretVolumes" -}}
{{- if .Values.auth.enabled }}
- name: auth
  secret:
    secretName: {{ quote .Values.auth.secretName }}
    items: [{key: {{ .Values.auth.passwordKey | quote }}, path: password}]
{{- end }}
{{- if .Values.tls.secretName }}
- name: tls
  secret: {secretName: {{ quote .Values.tls.secretName }}}
{{- end }}
{{- with include "slotward.encryption" . }}
- name: encryption
  secret: {secretName: {{ quote . }}}
{{- end }}
{{- end }}

{{/* Credentials for the command-line tools. */}}
{{- define "slotward.toolOptions" -}}
{{- if .Values.auth.enabled }} --pass-file /run/auth/password{{ end }}
{{- if .Values.tls.secretName }} --tls --cacert /run/tls/ca.crt --cert /run/tls/tls.crt --key /run/tls/tls.key{{ end }}
{{- end }}

{{/* The addresses of a component's first `count` pods. */}}
{{- define "slotward.addresses" -}}
{{- range $i := until (int .count) }}
{{- if $i }} {{ end }}{{ include "slotward.fullname" $.root }}-{{ $.component }}-{{ $i }}.{{ include "slotward.domain" $.root }}:{{ ternary 6379 26379 (eq $.component "node") }}
{{- end }}
{{- end }}

{{/* OpenShift assigns user IDs, and rejects pods that set their own. */}}
{{- define "slotward.podSecurity" -}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
{{- $context = merge $context (dict "runAsUser" 999 "runAsGroup" 999 "fsGroup" 999) }}
{{- end }}
{{- toYaml (.Values.podSecurityContext | default $context) }}
{{- end }}

{{/* The name of this region; empty without one. */}}
{{- define "slotward.region" -}}
{{- dig "region" "name" "" .Values.AsMap }}
{{- end }}

{{/* A Service up to its ports. The default type is omitted, so that a type that was set by hand stays. */}}
{{- define "slotward.service" -}}
{{- $options := .options | default dict -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "slotward.fullname" .root }}{{ .suffix }}
  labels: {{- include "slotward.labels" .root | nindent 4 }}
  {{- with $options.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if ne ($options.type | default "ClusterIP") "ClusterIP" }}
  type: {{ $options.type }}
  {{- end }}
  selector: {{- include "slotward.selector" .root | nindent 4 }}
{{- end }}

{{/* Identifies the source of a restore; empty without one. */}}
{{- define "slotward.restoreId" -}}
{{- with .Values.restore }}{{ if .store }}{{ concat (list .store .claimName .toTime) (compact (list .name)) | toJson | sha256sum | trunc 8 }}{{ end }}{{ end }}
{{- end }}

{{- define "slotward.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{/* Fields common to all pod specs. */}}
{{- define "slotward.pod" -}}
# Variables of services would look like settings.
enableServiceLinks: false
automountServiceAccountToken: false
securityContext:
  {{- include "slotward.podSecurity" . | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* Spreads the pods of one component across hosts and zones. */}}
{{- define "slotward.affinity" -}}
{{- if .root.Values.affinity }}
{{- toYaml .root.Values.affinity }}
{{- else -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    {{- range $weight, $key := dict "100" "kubernetes.io/hostname" "50" "topology.kubernetes.io/zone" }}
    - weight: {{ $weight }}
      podAffinityTerm:
        topologyKey: {{ $key }}
        labelSelector:
          matchLabels:
            {{- include "slotward.selector" $.root | nindent 12 }}
            app.kubernetes.io/component: {{ $.component }}
    {{- end }}
{{- end }}
{{- end }}

{{/* With TLS enabled, the health and metrics port uses HTTPS. */}}
{{- define "slotward.httpScheme" -}}
{{ ternary "HTTPS" "HTTP" (ne .Values.tls.secretName "") }}
{{- end }}

{{- define "slotward.probes" -}}
startupProbe:
  httpGet: {path: /health, port: http, scheme: {{ include "slotward.httpScheme" . }}}
  periodSeconds: 2
  failureThreshold: 60
livenessProbe:
  httpGet: {path: /health, port: http, scheme: {{ include "slotward.httpScheme" . }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: "/health/ready?redundant", port: http, scheme: {{ include "slotward.httpScheme" . }}}
  periodSeconds: 2
  timeoutSeconds: 5
{{- end }}

{{/* Validation that the schema cannot express. */}}
{{- define "slotward.check" -}}
{{- if and .Values.auth.enabled (not .Values.auth.secretName) }}
{{- fail "\n\nauth.secretName is missing: it names the Secret that holds the password. Create one with\n  kubectl create secret generic slotward --from-literal=password=\"$(openssl rand -hex 24)\"\nand set auth.secretName=slotward. To test without a password, set auth.enabled=false." }}
{{- end }}
{{- if and (hasPrefix "/" .Values.backup.store) (not .Values.backup.claimName) }}
{{- fail "\n\nbackup.store is a directory: backup.claimName has to name the PersistentVolumeClaim that is mounted at /backups." }}
{{- end }}
{{- if and (hasPrefix "/" .Values.restore.store) (not .Values.restore.claimName) }}
{{- fail "\n\nrestore.store is a directory: restore.claimName has to name the PersistentVolumeClaim that is mounted at /backups." }}
{{- end }}
{{- with .Values.restore }}
{{- if and $.Release.IsInstall .store (not .replacesSource) (eq (trimSuffix "/" .store) (trimSuffix "/" $.Values.backup.store)) (eq .claimName $.Values.backup.claimName) }}
{{- fail "\n\nbackup.store equals restore.store: this release would write into its source's backups. Set another backup.store, or restore.replacesSource=true if the source no longer runs." }}
{{- end }}
{{- end }}
{{- if and .Values.masterService.enabled (or (hasKey .Values.settings "proxy-port") (hasKey .Values.settings "proxy-read-port")) }}
{{- fail "\n\nsettings: with masterService.enabled, the chart sets the proxy ports itself." }}
{{- end }}
{{- if include "slotward.tier" . }}
{{- if not (or (dig "limits" "memory" "" .Values.resources) (hasKey .Values.settings "maxmemory")) }}
{{- fail "\n\ntier.size needs resources.limits.memory or settings.maxmemory, which decides when values are offloaded." }}
{{- end }}
{{- if dig "region" "join" "" .Values.AsMap }}
{{- fail "\n\ntier.size conflicts with region.join: an active region keeps all values in memory." }}
{{- end }}
{{- end }}
{{- if include "slotward.region" . }}
{{- if not .Values.region.secretName }}
{{- fail "\n\nregion.secretName is missing: it names the Secret with the certificates for the link between the regions." }}
{{- end }}
{{- if or (hasKey .Values.settings "region-port") (eq (int .Values.httpPort) 7443) }}
{{- fail "\n\nregion: the chart sets region-port to 7443. Do not set it in settings, or use that port for httpPort." }}
{{- end }}
{{- end }}
{{- range $name := list "port" "tls-port" "http-port" "cluster-enabled" "sentinels" "dir" "requirepass" "masterauth" "announce-ip" "replicaof" }}
{{- if hasKey $.Values.settings $name }}
{{- fail (printf "\n\nsettings.%s: the chart sets this itself." $name) }}
{{- end }}
{{- end }}
{{- range $name := list "port" "tls-port" "http-port" }}
{{- if hasKey $.Values.sentinels.settings $name }}
{{- fail (printf "\n\nsentinels.settings.%s: the chart sets this itself." $name) }}
{{- end }}
{{- end }}
{{- if has (int .Values.httpPort) (concat (list 6379 26379 27379) (ternary (list 6380 6381) list .Values.masterService.enabled)) }}
{{- fail "\n\nhttpPort: nodes or sentinels already use this port." }}
{{- end }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (include "slotward.fullname" .) | dig "data" "slotward.conf" "" }}
{{- if ne (contains "cluster-enabled yes" .) (eq $.Values.mode "cluster") }}
{{- fail "\n\nmode cannot be changed. Restore a backup into a new release instead." }}
{{- end }}
{{- end }}
{{- end }}

{{/* Pod template for a Job that runs one command. */}}
{{- define "slotward.tool" -}}
{{- $jobs := .root.Values.jobs | default dict }}
{{- $account := printf "%s-jobs" (include "slotward.fullname" .root) -}}
metadata:
  labels:
    app.kubernetes.io/name: {{ default .root.Chart.Name .root.Values.nameOverride }}-tool
    app.kubernetes.io/instance: {{ .root.Release.Name }}
    app.kubernetes.io/component: {{ .name }}
spec:
  {{- include "slotward.pod" .root | nindent 2 }}
  {{- /* With OnFailure, a failed Job deletes its pod, and with it the reason for refusing to scale in. */}}
  restartPolicy: {{ ternary "Never" "OnFailure" (eq .name "shrink") }}
  {{- /* A hook runs before an upgrade from an older chart creates the account. */}}
  {{- if or $jobs.serviceAccountName (not .isHook) .root.Release.IsInstall (lookup "v1" "ServiceAccount" .root.Release.Namespace $account) }}
  serviceAccountName: {{ $jobs.serviceAccountName | default $account | quote }}
  {{- end }}
  containers:
    - name: {{ .name }}
      image: {{ include "slotward.image" .root }}
      imagePullPolicy: {{ .root.Values.image.pullPolicy }}
      command: {{- toYaml .command | nindent 8 }}
      terminationMessagePolicy: FallbackToLogsOnError
      env:
        - {name: HOME, value: /tmp}
        - name: JOB_UID
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['controller-uid']"}}
      resources: {{- toYaml ($jobs.resources | default dict) | nindent 8 }}
      {{- with .secretName }}
      envFrom:
        - secretRef: {name: {{ quote . }}}
      {{- end }}
      securityContext: {{- include "slotward.containerSecurity" .root | nindent 8 }}
      volumeMounts:
        - {name: tmp, mountPath: /tmp}
        {{- with .claimName }}
        - {name: backups, mountPath: /backups}
        {{- end }}
        {{- include "slotward.secretMounts" .root | trim | nindent 8 }}
  volumes:
    - name: tmp
      emptyDir: {}
    {{- with .claimName }}
    - name: backups
      persistentVolumeClaim: {claimName: {{ quote . }}}
    {{- end }}
    {{- include "slotward.secretVolumes" .root | trim | nindent 4 }}
{{- end }}
