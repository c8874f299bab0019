{{- $witness := .Values.witness }}
{{- if $witness.enabled }}
{{- $this := dict "root" . "component" "witness" "job" "quipu-witness" }}
{{ include "quipu.service" (merge (dict "port" "quic" "service" $witness.service) $this) }}
---
{{ include "quipu.headlessService" $this }}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "quipu.metadata" $this }}
spec:
  replicas: 1
  {{- include "quipu.statefulSet" $this | nindent 2 }}
  template:
    {{- include "quipu.pod" $this | nindent 4 }}
      initContainers:
        # The key is not in a Secret: a witness that kept its key but lost its state could cosign a second history.
        - name: prepare
          command:
            - sh
            - -ec
            - |
              dir=/var/lib/quipu/witness
              [ -e $dir/witness.key ] || quipu-node witness --init --dir $dir --genesis "$QUIPU_NETWORK" "$@" >/dev/null
              cat $dir/witness.pub
            - prepare
          {{- /* They may name the passphrase that encrypts the key. */}}
          {{- with $witness.extraArgs }}
          args: {{ toJson . }}
          {{- end }}
          {{- include "quipu.container" $this | nindent 10 }}
      containers:
        - name: witness
          command:
            - quipu-node
            - witness
            - --dir=/var/lib/quipu/witness
            - --genesis=/etc/quipu/genesis/genesis.toml
            - --listen={{ .Values.listenAddress }}:7800
            - --operations={{ .Values.listenAddress }}:7500
            - --feeder={{ join "," $witness.feeders }}
          {{- with $witness.extraArgs }}
          args: {{ toJson . }}
          {{- end }}
          ports:
            - {name: quic, containerPort: 7800, protocol: UDP}
            - {name: operations, containerPort: 7500}
          {{- include "quipu.probes" (dict "port" "operations" "scheme" "HTTP" "live" "/livez" "ready" "/livez") | nindent 10 }}
          {{- include "quipu.container" $this | nindent 10 }}
{{- end }}
