{{- if .Values.serviceMonitor.enabled }}
{{- $object := include "quipu.metadata" (dict "root" . "component" "metrics") | fromYaml }}
{{- $_ := mergeOverwrite $object.metadata.labels .Values.serviceMonitor.labels }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ toYaml $object }}
spec:
  # The label has the job names that the alert rules expect.
  jobLabel: prometheus-job
  selector:
    matchLabels:
      app.kubernetes.io/name: quipu
      app.kubernetes.io/instance: {{ quote .Release.Name }}
  endpoints:
    - port: operations
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
{{- end }}
