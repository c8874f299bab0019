{{- $node := .Values.node }}
{{- $replicas := int $node.replicas }}
{{- if $replicas }}
{{- $this := dict "root" . "component" "node" "job" "quipu" }}
{{- $name := include "quipu.name" $this }}
{{- if and $node.addresses (lt (len $node.addresses) $replicas) }}
{{- fail (printf "node.addresses needs one address for each of the %d replicas" $replicas) }}
{{- end }}
{{- $addresses := list }}
{{- range until $replicas }}
{{- $pod := printf "%s-%d" $name . }}
{{- $addresses = printf "%s.%s.svc.%s:%d" $pod $.Release.Namespace $.Values.clusterDomain (int $node.service.port) | append $addresses }}
---
{{ include "quipu.service" (merge (dict "name" $pod "pod" $pod "port" "quic" "service" $node.service) $this) }}
{{- if ($node.tcp).enabled }}
{{- /* With --reuse-values, a release of an earlier chart lacks the defaults. */}}
{{- $service := merge (dict) ($node.tcp.service | default dict) (dict "port" 7600) }}
---
{{ include "quipu.service" (merge (dict "name" (print $pod "-tcp") "pod" $pod "port" "tunnel" "service" $service) $this) }}
{{- end }}
{{- end }}
{{- if $node.http.enabled }}
---
{{ include "quipu.service" (merge (dict "name" (print .Release.Name "-api") "port" "https" "service" $node.http.service) $this) }}
{{- end }}
---
{{ include "quipu.headlessService" $this }}
{{- if $node.disruptionBudget.enabled }}
---
{{ include "quipu.disruptionBudget" (merge (pick $node.disruptionBudget "maxUnavailable") $this) }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
{{ include "quipu.metadata" (merge (dict "name" (print $name "-addresses")) $this) }}
data:
  # These are not in the pod template, so that adding a node or holding one back does not restart the others.
  maintenance: {{ $node.maintenance | default list | join "\n" | quote }}
  addresses: |
    {{- $node.addresses | default $addresses | join "\n" | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "quipu.metadata" $this }}
spec:
  replicas: {{ $replicas }}
  # A ready node has reached the leader. This gives its other peers time to reconnect before the next node stops.
  # Older controllers do not wait: https://github.com/kubernetes/kubernetes/issues/119234
  minReadySeconds: 10
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: {{ int $node.partition }}
  {{- include "quipu.statefulSet" $this | nindent 2 }}
  template:
    {{- include "quipu.pod" $this | nindent 4 }}
        - {name: config, configMap: {name: {{ include "quipu.nodeFilesName" . }}}}
        - {name: addresses, configMap: {name: {{ $name }}-addresses}}
        - {name: keys, {{ include "quipu.secret" ($node.keySecret | default (print $name "-keys")) }}}
        - {name: own-key, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        {{- if $node.http.enabled }}
        - {name: tls, {{ include "quipu.secret" $node.http.tlsSecret }}}
        {{- end }}
      initContainers:
        - name: prepare
          command: [sh, /etc/quipu/config/prepare-node.sh]
          {{- /* They may name the passphrase that encrypts the key. */}}
          {{- with $node.extraArgs }}
          args: {{ toJson . }}
          {{- end }}
          {{- include "quipu.container" $this | nindent 10 }}
            - {name: config, mountPath: /etc/quipu/config, readOnly: true}
            - {name: addresses, mountPath: /etc/quipu/addresses, readOnly: true}
            - {name: keys, mountPath: /etc/quipu/keys, readOnly: true}
            - {name: own-key, mountPath: /run/quipu}
      containers:
        - name: node
          command: [quipu-node, run, --dir=/var/lib/quipu/node]
          {{- with $node.extraArgs }}
          args: {{ toJson . }}
          {{- end }}
          ports:
            - {name: quic, containerPort: 7400, protocol: UDP}
            - {name: operations, containerPort: 7500}
            {{- if ($node.tcp).enabled }}
            - {name: tunnel, containerPort: 7600}
            {{- end }}
            {{- if $node.http.enabled }}
            - {name: https, containerPort: 7443}
            {{- end }}
          {{- $hasTls := hasKey (include "quipu.nodeConfig" . | fromToml).operations "tls" }}
          {{- include "quipu.probes" (dict "port" "operations" "scheme" (ternary "HTTPS" "HTTP" $hasTls) "live" "/livez" "ready" "/readyz") | nindent 10 }}
          {{- if $node.http.enabled }}
          {{- include "quipu.shutdownDelay" $this | nindent 10 }}
          {{- end }}
          {{- include "quipu.container" $this | nindent 10 }}
            - {name: config, mountPath: /etc/quipu/config, readOnly: true}
            - {name: own-key, mountPath: /run/quipu, readOnly: true}
            {{- if $node.http.enabled }}
            - {name: tls, mountPath: /etc/quipu/tls, readOnly: true}
            {{- end }}
{{- end }}
