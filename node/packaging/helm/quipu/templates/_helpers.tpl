{{/* Each helper takes a dictionary with `root`, the chart's context, and `component`, a top-level key of the values. */}}

{{- define "quipu.name" -}}
{{- /* A Service's name starts with a letter, and a StatefulSet's has at most 52 characters. */ -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,43}$" .root.Release.Name) -}}
{{- fail "the release name must start with a letter, and have at most 44 lower-case letters, digits and hyphens" -}}
{{- end -}}
{{ .root.Release.Name }}-{{ .component }}
{{- end }}

{{- define "quipu.selector" -}}
app.kubernetes.io/name: quipu
app.kubernetes.io/instance: {{ quote .root.Release.Name }}
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{/* An object's metadata, which ends with the labels. An optional `name` replaces the component's. */}}
{{- define "quipu.metadata" -}}
metadata:
  name: {{ .name | default (include "quipu.name" .) }}
  namespace: {{ quote .root.Release.Namespace }}
  labels:
    {{- include "quipu.selector" . | nindent 4 }}
    app.kubernetes.io/version: {{ quote .root.Chart.AppVersion }}
    app.kubernetes.io/managed-by: {{ .root.Release.Service }}
{{- end }}

{{/* A Service with the settings in `service`, for the container port named `port`. An optional `pod` selects one pod. */}}
{{- define "quipu.service" -}}
apiVersion: v1
kind: Service
{{ include "quipu.metadata" . }}
  {{- with .service.annotations }}
  annotations: {{ toJson . | replace "{pod}" ($.pod | default "{pod}") }}
  {{- end }}
spec:
  {{- omit .service "port" "annotations" | toYaml | nindent 2 }}
  selector:
    {{- include "quipu.selector" . | nindent 4 }}
  {{- with .pod }}
    statefulset.kubernetes.io/pod-name: {{ . }}
  # A node becomes ready only after its peers have reached it.
  publishNotReadyAddresses: true
  {{- end }}
  ports:
    - name: {{ .port }}
      protocol: {{ eq .port "quic" | ternary "UDP" "TCP" }}
      port: {{ .service.port }}
      targetPort: {{ .port }}
{{- end }}

{{/* The headless Service of a component. If `job` is given, Prometheus scrapes it under that name. */}}
{{- define "quipu.headlessService" -}}
apiVersion: v1
kind: Service
{{ include "quipu.metadata" (merge (dict "name" (printf "%s-pods" (include "quipu.name" .))) .) }}
    {{- with .job }}
    prometheus-job: {{ . }}
    {{- end }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quipu.selector" . | nindent 4 }}
  {{- if .job }}
  ports:
    - {name: operations, port: 7500, targetPort: operations}
  {{- end }}
{{- end }}

{{/* A budget that allows evicting `maxUnavailable` pods of a component at a time. */}}
{{- define "quipu.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "quipu.metadata" . }}
spec:
  maxUnavailable: {{ .maxUnavailable }}
  selector:
    matchLabels:
      {{- include "quipu.selector" . | nindent 6 }}
{{- end }}

{{/* The fields that the specs of all StatefulSets share. */}}
{{- define "quipu.statefulSet" -}}
{{- $storage := (get .root.Values .component).storage -}}
serviceName: {{ include "quipu.name" . }}-pods
# With the default policy, the first node would wait for a quorum and the others for the first node.
podManagementPolicy: Parallel
selector:
  matchLabels:
    {{- include "quipu.selector" . | nindent 4 }}
volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- if hasKey $storage "className" }}
      storageClassName: {{ quote $storage.className }}
      {{- end }}
      resources:
        requests:
          storage: {{ $storage.size }}
{{- end }}

{{/* A pod template without containers, which ends with the volumes. */}}
{{- define "quipu.pod" -}}
{{- $values := get .root.Values .component -}}
{{- $selector := include "quipu.selector" . | fromYaml -}}
{{- $annotations := dict "kubectl.kubernetes.io/default-container" .component -}}
metadata:
  labels:
    {{- merge (dict) $selector ($values.podLabels | default dict) | toYaml | nindent 4 }}
  annotations:
    {{- merge $annotations ($values.podAnnotations | default dict) | toYaml | nindent 4 }}
spec:
  automountServiceAccountToken: false
  # Services named quipu-* would otherwise add variables to QUIPU_*, where the programs look for their options.
  enableServiceLinks: false
  terminationGracePeriodSeconds: 120
  securityContext:
    {{- toYaml .root.Values.podSecurityContext | nindent 4 }}
  {{- with .root.Values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
  {{- with pick $values "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName" "serviceAccountName" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- if not (hasKey $values "affinity") }}
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{ toJson $selector }}
  {{- end }}
  volumes:
    - {name: tmp, emptyDir: {}}
    - name: genesis
      configMap:
        name: {{ .root.Values.genesisConfigMap | default (printf "%s-genesis" .root.Release.Name) | quote }}
        # A new network's genesis is made from the public files that the nodes' init containers print.
        optional: {{ eq .component "node" }}
    {{- range $values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{/* The source of a volume, given only the Secret's name. The programs refuse a key with the default mode, 0644. */}}
{{- define "quipu.secret" -}}
secret: {secretName: {{ quote . }}, defaultMode: {{ 0440 }}}
{{- end }}

{{/* The fields that all containers share, which end with the volume mounts. */}}
{{- define "quipu.container" -}}
{{- $values := get .root.Values .component -}}
{{- $image := .root.Values.image -}}
image: {{ printf "%s:%s" $image.repository ($image.tag | default .root.Chart.AppVersion) | quote }}
imagePullPolicy: {{ $image.pullPolicy | default (eq $image.repository "quipu" | ternary "Never" "IfNotPresent") }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
resources: {{ $values.resources | default dict | toJson }}
env:
  - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: XDG_CACHE_HOME, value: /var/lib/quipu/cache}
  - {name: QUIPU_NETWORK, value: /etc/quipu/genesis/genesis.toml}
  {{- with .root.Values.contacts }}
  - {name: QUIPU_CONTACTS, value: {{ join "," . | quote }}}
  {{- end }}
  {{- range $values.env }}
  - {{ toJson . }}
  {{- end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/quipu}
  - {name: tmp, mountPath: /tmp}
  - {name: genesis, mountPath: /etc/quipu/genesis, readOnly: true}
  {{- range $values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* For a container behind a load-balanced Service. Kubernetes removes a pod from it while the pod already stops. */}}
{{- define "quipu.shutdownDelay" -}}
{{- /* `helm upgrade --reuse-values` does not add defaults, so this value may be missing. */ -}}
{{- with ternary .root.Values.shutdownDelaySeconds 10 (hasKey .root.Values "shutdownDelaySeconds") | int -}}
lifecycle:
  preStop:
    sleep: {seconds: {{ . }}}
{{- end }}
{{- end }}

{{/* The probes, given only `port`, `scheme` and the paths `live` and `ready`. */}}
{{- define "quipu.probes" -}}
# Allows an hour for checking the stored data.
startupProbe:
  httpGet: {path: {{ .live }}, port: {{ .port }}, scheme: {{ .scheme }}}
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 720
livenessProbe:
  httpGet: {path: {{ .live }}, port: {{ .port }}, scheme: {{ .scheme }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: {{ .ready }}, port: {{ .port }}, scheme: {{ .scheme }}}
  periodSeconds: 5
  timeoutSeconds: 5
{{- end }}
