{{- /* `helm upgrade --reuse-values` does not add defaults, so any of these values may be missing. */}}
{{- $relay := .Values.relay | default dict }}
{{- if $relay.enabled }}
{{- $this := dict "root" . "component" "relay" "job" "quipu-relay" }}
{{ include "quipu.headlessService" $this }}
---
apiVersion: apps/v1
kind: Deployment
{{ include "quipu.metadata" $this }}
spec:
  replicas: {{ dig "replicas" 1 $relay }}
  selector:
    matchLabels:
      {{- include "quipu.selector" $this | nindent 6 }}
  template:
    {{- include "quipu.pod" $this | nindent 4 }}
        - {name: data, emptyDir: {}}
        - {name: keys, {{ include "quipu.secret" $relay.keySecret }}}
      containers:
        - name: relay
          command:
            - quipu
            - relay
            - --key=/etc/quipu/keys/member.key
            - --metrics={{ .Values.listenAddress }}:7500
          {{- with $relay.extraArgs }}
          args: {{ toJson . }}
          {{- end }}
          ports:
            - {name: operations, containerPort: 7500}
          {{- include "quipu.probes" (dict "port" "operations" "scheme" "HTTP" "live" "/livez" "ready" "/livez") | nindent 10 }}
          {{- include "quipu.container" $this | nindent 10 }}
            - {name: keys, mountPath: /etc/quipu/keys, readOnly: true}
{{- end }}
