{{- $name := include "slotward.fullname" . }}
{{- $domain := include "slotward.domain" . }}
{{- $config := include "slotward.config" . | fromYaml }}
{{- $node := dict "component" "node" "program" "redis-server" "file" "slotward.conf" "portName" "redis" "port" 6379
      "count" (include "slotward.nodeCount" .) "resources" .Values.resources "storage" .Values.storage
      "graceSeconds" .Values.terminationGracePeriodSeconds }}
{{- $sentinel := dict "component" "sentinel" "program" "redis-sentinel" "file" "sentinel.conf" "portName" "sentinel" "port" 26379
      "count" .Values.sentinels.count "resources" .Values.sentinels.resources "storage" .Values.sentinels.storage
      "graceSeconds" 30 }}
{{- $wait := dig "redundancyWaitSeconds" 3600 .Values.AsMap | int }}
{{- range list $sentinel $node }}
{{- $hasRegion := and (include "slotward.region" $) (eq .component "node") }}
{{- $hasTier := and (include "slotward.tier" $) (eq .component "node") }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-{{ .component }}
  labels:
    {{- include "slotward.labels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ .component }}
spec:
  replicas: {{ .count }}
  serviceName: {{ $name }}-headless
  # Parallel starts all pods at once and allows rolling back a broken update. An update then waits only for the pods
  # that it has replaced, so the readiness probe and the preStop hook check the others.
  podManagementPolicy: Parallel
  # With an explicit partition, a deleted pod returns with the newest template.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  minReadySeconds: {{ dig "minReadySeconds" 3 $.Values.AsMap }}
  selector:
    matchLabels:
      {{- include "slotward.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ .component }}
  template:
    metadata:
      labels:
        {{- include "slotward.selector" $ | nindent 8 }}
        app.kubernetes.io/component: {{ .component }}
        {{- with $.Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        # The configuration file is part of the pod, so a container that restarts during an update reads the settings
        # that it had. It does not depend on the node count, so scaling restarts no pods.
        slotward.dev/settings: {{ index $config.data .file | toJson }}
        {{- with $.Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "slotward.pod" $ | nindent 6 }}
      affinity: {{- include "slotward.affinity" (dict "root" $ "component" .component) | nindent 8 }}
      terminationGracePeriodSeconds: {{ add .graceSeconds $wait }}
      containers:
        - name: {{ .component }}
          image: {{ include "slotward.image" $ }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args: [{{ .program }}, /etc/slotward/{{ .file }}, --announce-ip, $(POD_NAME).{{ $domain }}]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Keeps replicas out of their master's zone, if pods have the zone label (Kubernetes 1.35).
            - name: SLOTWARD_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- include "slotward.secretEnv" $ | trim | nindent 12 }}
          ports:
            - {name: {{ .portName }}, containerPort: {{ .port }}}
            - {name: http, containerPort: {{ $.Values.httpPort }}}
            {{- if and $.Values.masterService.enabled (eq .component "node") }}
            - {name: master, containerPort: 6380}
            - {name: replicas, containerPort: 6381}
            {{- end }}
            {{- if $hasRegion }}
            - {name: region, containerPort: 7443}
            {{- end }}
          {{- include "slotward.probes" $ | nindent 10 }}
          {{- if $wait }}
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - exec slotward cluster ok-to-stop "$POD_NAME.{{ $domain }}:{{ .port }}" --wait-s {{ $wait }} --cluster localhost:{{ .port }}{{ include "slotward.toolOptions" $ }}
          {{- end }}
          {{- $resources := deepCopy (.resources | default dict) }}
          {{- /* The scheduler ignores sizeLimit. A request above the user's own limit would be invalid. */}}
          {{- if and $hasTier (not $.Values.tier.className) (not (hasKey ($resources.limits | default dict) "ephemeral-storage")) }}
          {{- $_ := set $resources "requests" (merge ($resources.requests | default dict) (dict "ephemeral-storage" $.Values.tier.size)) }}
          {{- end }}
          resources: {{- toYaml $resources | nindent 12 }}
          securityContext: {{- include "slotward.containerSecurity" $ | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: settings, mountPath: /etc/slotward, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- if $hasTier }}
            - {name: tier, mountPath: /tier}
            {{- end }}
            {{- if $hasRegion }}
            - {name: region, mountPath: /run/region, readOnly: true}
            {{- end }}
            {{- include "slotward.secretMounts" $ | trim | nindent 12 }}
      volumes:
        - name: settings
          downwardAPI:
            items:
              - {path: {{ .file }}, fieldRef: {fieldPath: "metadata.annotations['slotward.dev/settings']"}}
        - name: tmp
          emptyDir: {}
        {{- if $hasTier }}
        - name: tier
          {{- if $.Values.tier.className }}
          ephemeral:
            volumeClaimTemplate:
              spec:
                accessModes: [ReadWriteOnce]
                storageClassName: {{ quote $.Values.tier.className }}
                resources: {requests: {storage: {{ $.Values.tier.size }}}}
          {{- else }}
          emptyDir: {sizeLimit: {{ $.Values.tier.size }}}
          {{- end }}
        {{- end }}
        {{- if $hasRegion }}
        - name: region
          secret: {secretName: {{ quote $.Values.region.secretName }}}
        {{- end }}
        {{- include "slotward.secretVolumes" $ | trim | nindent 8 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .storage.size }}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-{{ .component }}
  labels: {{- include "slotward.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "slotward.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ .component }}
{{- end }}
