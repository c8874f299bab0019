{{- $gateway := .Values.gateway }}
{{- if $gateway.enabled }}
{{- if ne (empty $gateway.tlsSecret) $gateway.plainHttp }}
{{- fail "set either gateway.tlsSecret or, if a service mesh encrypts the traffic, gateway.plainHttp" }}
{{- end }}
{{- /* `helm upgrade --reuse-values` does not add defaults, so this value may be missing. */}}
{{- $replicas := dig "replicas" 1 $gateway | int }}
{{- if and (gt $replicas 1) (not $gateway.idempotencyNamespace) }}
{{- fail "several gateways need gateway.idempotencyNamespace; otherwise a retry that reaches another one repeats the write" }}
{{- end }}
{{- $this := dict "root" . "component" "gateway" }}
{{- if .Values.serviceMonitor.enabled }}{{ $_ := set $this "job" "quipu-gateway" }}{{ end }}
{{- $scheme := ternary "http" "https" $gateway.plainHttp }}
{{ include "quipu.service" (merge (dict "port" $scheme "service" $gateway.service) $this) }}
---
{{ include "quipu.headlessService" $this }}
{{- if gt $replicas 1 }}
---
{{ include "quipu.disruptionBudget" (merge (dict "maxUnavailable" 1) $this) }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
{{ include "quipu.metadata" $this }}
data:
  gateway.toml: {{ toJson $gateway.config }}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "quipu.metadata" $this }}
spec:
  replicas: {{ $replicas }}
  {{- include "quipu.statefulSet" $this | nindent 2 }}
  template:
    {{- include "quipu.pod" $this | nindent 4 }}
        - {name: config, configMap: {name: {{ include "quipu.name" $this }}}}
        {{- with $gateway.keySecret }}
        - {name: keys, {{ include "quipu.secret" . }}}
        {{- end }}
        {{- with $gateway.tlsSecret }}
        - {name: tls, {{ include "quipu.secret" . }}}
        {{- end }}
      containers:
        - name: gateway
          command:
            - quipu
            - gateway
            - --dir=/var/lib/quipu/gateway
            - --config=/etc/quipu/config/gateway.toml
            - --listen={{ .Values.listenAddress }}:7300
            {{- if $this.job }}
            - --metrics={{ .Values.listenAddress }}:7500
            {{- end }}
            {{- with $gateway.idempotencyNamespace }}
            - --idempotency-namespace={{ . }}
            {{- end }}
            {{- if $gateway.plainHttp }}
            - --allow-plain-http
            {{- else }}
            - --tls-certificate=/etc/quipu/tls/tls.crt
            - --tls-key=/etc/quipu/tls/tls.key
            {{- end }}
          {{- with $gateway.extraArgs }}
          args: {{ toJson . }}
          {{- end }}
          ports:
            - {name: {{ $scheme }}, containerPort: 7300}
            {{- if $this.job }}
            - {name: operations, containerPort: 7500}
            {{- end }}
          {{- include "quipu.probes" (dict "port" $scheme "scheme" (upper $scheme) "live" "/livez" "ready" "/readyz") | nindent 10 }}
          {{- include "quipu.shutdownDelay" $this | nindent 10 }}
          {{- include "quipu.container" $this | nindent 10 }}
            - {name: config, mountPath: /etc/quipu/config, readOnly: true}
            {{- if $gateway.keySecret }}
            - {name: keys, mountPath: /etc/quipu/keys, readOnly: true}
            {{- end }}
            {{- if $gateway.tlsSecret }}
            - {name: tls, mountPath: /etc/quipu/tls, readOnly: true}
            {{- end }}
{{- end }}
