{{- /* The text of node.toml. TOML cannot define a table twice, so this adds to the parsed node.config. */}}
{{- define "quipu.nodeConfig" -}}
{{- $config := .Values.node.config | default "" | fromToml }}
{{- with $config.Error }}{{ fail (print "node.config is not valid TOML: " .) }}{{ end }}
{{- $listen := .Values.listenAddress }}
{{- $own := dict "listen" (print $listen ":7400") "contacts" .Values.contacts "operations.listen" (print $listen ":7500") }}
{{- if (.Values.node.tcp).enabled }}
{{- $_ := set $own "tcp.listen" (print $listen ":7600") }}
{{- end }}
{{- $http := .Values.node.http }}
{{- if $http.enabled }}
{{- $service := printf "%s-api" .Release.Name }}
{{- $host := printf "%s.%s" $service .Release.Namespace }}
{{- $_ := set $own "http.hosts" (list $service $host (print $host ".svc") (print $host ".svc." .Values.clusterDomain) | concat $http.hosts) }}
{{- $_ = set $own "http.listen" (print $listen ":7443") }}
{{- $_ = set $own "http.tls.certificate" "/etc/quipu/tls/tls.crt" }}
{{- $_ = set $own "http.tls.key" "/etc/quipu/tls/tls.key" }}
{{- $_ = set $own "http.tokens" $http.tokens }}
{{- end }}
{{- range $path, $value := $own }}
{{- $table := $config }}
{{- range splitList "." $path | initial }}
{{- if not (hasKey $table .) }}{{ $_ := set $table . dict }}{{ end }}
{{- $table = get $table . }}
{{- if not (kindIs "map" $table) }}{{ fail (printf "in node.config, %s must be a table" .) }}{{ end }}
{{- end }}
{{- $key := splitList "." $path | last }}
{{- if not (hasKey $table $key) }}
{{- $_ := set $table $key $value }}
{{- else if and (kindIs "slice" $value) (kindIs "slice" (get $table $key)) }}
{{- $_ := get $table $key | concat $value | set $table $key }}
{{- else }}
{{- fail (printf "the chart sets %s; remove it from node.config" $path) }}
{{- end }}
{{- end }}
{{- toToml $config }}
{{- end }}

{{- /* The files that a node starts with. */}}
{{- define "quipu.nodeFiles" -}}
node.toml: |
  {{- include "quipu.nodeConfig" . | trim | nindent 2 }}
prepare-node.sh: |
  {{- .Files.Get "files/prepare-node.sh" | trim | nindent 2 }}
{{- end }}

{{- /* Other files get another ConfigMap, so a pod keeps its files until the rollout replaces the pod. */}}
{{- define "quipu.nodeFilesName" -}}
{{ .Release.Name }}-node-config-{{ include "quipu.nodeFiles" . | sha256sum | trunc 10 }}
{{- end }}

{{- if int .Values.node.replicas }}
{{- $this := dict "root" . "component" "node" }}
apiVersion: v1
kind: ConfigMap
{{ include "quipu.metadata" (merge (dict "name" (include "quipu.nodeFilesName" .)) $this) }}
  annotations:
    # The pods that a rollout has not reached still need it after the next upgrade.
    helm.sh/resource-policy: keep
data:
  {{- include "quipu.nodeFiles" . | nindent 2 }}
{{- /*
Earlier versions stay in the release, because Helm 3 cannot roll back to an object that exists outside it. The one without
a hash is from an earlier chart, and Helm would otherwise delete it under the pods that mount it.
*/}}
{{- $pattern := printf "^%s(-config-[0-9a-f]{10})?$" (include "quipu.name" $this) }}
{{- $current := include "quipu.nodeFilesName" . }}
{{- range (lookup "v1" "ConfigMap" .Release.Namespace "").items }}
{{- $isOwn := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
{{- if and $isOwn (regexMatch $pattern .metadata.name) (ne .metadata.name $current) }}
---
apiVersion: v1
kind: ConfigMap
{{ include "quipu.metadata" (merge (dict "name" .metadata.name) $this) }}
  annotations:
    helm.sh/resource-policy: keep
data: {{ toJson .data }}
{{- end }}
{{- end }}
{{- end }}
