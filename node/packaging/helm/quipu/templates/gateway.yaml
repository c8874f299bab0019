{{- $gateway := .Values.gateway }}
{{- if $gateway.enabled }}
{{- if ne (empty $gateway.tlsSecret) $gateway.plainHttp }}
{{- fail "set either gateway.tlsSecret or, if a service mesh encrypts the traffic, gateway.plainHttp" }}
{{- end }}
{{- $this := dict "root" . "component" "gateway" }}
{{- $scheme := ternary "http" "https" $gateway.plainHttp }}
{{ include "quipu.service" (merge (dict "port" $scheme "service" $gateway.service) $this) }}
---
{{ include "quipu.headlessService" $this }}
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
  # Idempotency keys are on the volume, so a second replica could execute a repeated put again.
  replicas: 1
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
          {{- include "quipu.probes" (dict "port" $scheme "scheme" (upper $scheme) "live" "/livez" "ready" "/readyz") | nindent 10 }}
          {{- include "quipu.container" $this | nindent 10 }}
            - {name: config, mountPath: /etc/quipu/config, readOnly: true}
            {{- if $gateway.keySecret }}
            - {name: keys, mountPath: /etc/quipu/keys, readOnly: true}
            {{- end }}
            {{- if $gateway.tlsSecret }}
            - {name: tls, mountPath: /etc/quipu/tls, readOnly: true}
            {{- end }}
{{- end }}
