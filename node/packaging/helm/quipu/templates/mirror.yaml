{{- $mirror := .Values.mirror }}
{{- if $mirror.enabled }}
{{- $this := dict "root" . "component" "mirror" "job" "quipu-mirror" }}
{{ include "quipu.headlessService" $this }}
---
apiVersion: apps/v1
kind: Deployment
{{ include "quipu.metadata" $this }}
spec:
  replicas: {{ $mirror.replicas }}
  selector:
    matchLabels:
      {{- include "quipu.selector" $this | nindent 6 }}
  template:
    {{- include "quipu.pod" $this | nindent 4 }}
        - {name: data, emptyDir: {}}
        - {name: keys, {{ include "quipu.secret" $mirror.keySecret }}}
        {{- with $mirror.passwordSecret }}
        - {name: database, {{ include "quipu.secret" . }}}
        {{- end }}
      containers:
        - name: mirror
          command:
            - quipu
            - mirror
            - {{ quote $mirror.database }}
            - --follow
            - --key=/etc/quipu/keys/member.key
            - --metrics={{ .Values.listenAddress }}:7500
            {{- if $mirror.passwordSecret }}
            - --password-file=/etc/quipu/database/password
            {{- end }}
          {{- with $mirror.extraArgs }}
          args: {{ toJson . }}
          {{- end }}
          ports:
            - {name: operations, containerPort: 7500}
          {{- include "quipu.probes" (dict "port" "operations" "scheme" "HTTP" "live" "/metrics" "ready" "/metrics") | nindent 10 }}
          {{- include "quipu.container" $this | nindent 10 }}
            - {name: keys, mountPath: /etc/quipu/keys, readOnly: true}
            {{- if $mirror.passwordSecret }}
            - {name: database, mountPath: /etc/quipu/database, readOnly: true}
            {{- end }}
{{- end }}
