{{- /*
Refuses an upgrade that would take nodes down, and renders nothing. `helm upgrade --set` resets every value that it is
not given, and a template cannot tell a default from a choice, so this compares the values with the cluster's objects.
*/}}
{{- $namespace := .Release.Namespace }}
{{- $node := .Values.node }}
{{- $replicas := int $node.replicas }}
{{- $losses := list }}

{{- /* This counts Services, because the StatefulSet is absent while an operator grows the volumes. */}}
{{- $nodes := 0 }}
{{- range until 64 }}
{{- $service := lookup "v1" "Service" $namespace (printf "%s-node-%d" $.Release.Name .) }}
{{- if not $service }}{{ break }}{{ end }}
{{- $nodes = add1 . }}
{{- $old := printf "%s port %d" $service.spec.type (int (first $service.spec.ports).port) }}
{{- $new := printf "%s port %d" $node.service.type (int $node.service.port) }}
{{- if and $replicas (ne $old $new) }}
{{- $losses = printf "node.service would change from %s to %s, for all nodes at once" $old $new | append $losses }}
{{- end }}
{{- end }}
{{- if and $nodes (le (mul 2 $replicas) $nodes) }}
{{- $losses = printf "node.replicas would fall from %d to %d, which is no majority" $nodes $replicas | append $losses }}
{{- end }}

{{- /* A component that is only switched off keeps the setting that it requires. A reset loses both. */}}
{{- $required := dict "gateway" "config" "witness" "feeders" "mirror" "database" "relay" "keySecret" }}
{{- range $component, $kind := dict "node" "StatefulSet" "gateway" "StatefulSet" "witness" "StatefulSet" "mirror" "Deployment" "relay" "Deployment" }}
{{- with lookup "apps/v1" $kind $namespace (printf "%s-%s" $.Release.Name $component) }}
{{- if and (hasKey $required $component) (not (get (get $.Values $component) (get $required $component))) }}
{{- $losses = printf "the %s would be removed" $component | append $losses }}
{{- end }}
{{- $image := (first .spec.template.spec.containers).image }}
{{- if and (eq $.Values.image.repository "quipu") (not (hasPrefix "quipu:" $image)) }}
{{- $losses = printf "image.repository would return to its default, but the pods run %s" $image | append $losses }}
{{- end }}
{{- $defaultTag := dig "labels" "app.kubernetes.io/version" "" .metadata }}
{{- if not (or $.Values.image.tag (hasSuffix (print ":" $defaultTag) $image) (hasSuffix (print ":" $.Chart.AppVersion) $image)) }}
{{- $losses = printf "image.tag would return to its default, but the pods run %s" $image | append $losses }}
{{- end }}
{{- end }}
{{- end }}

{{- if and $losses (ne (int .Values.confirmRevision) .Release.Revision) }}
{{- $advice := "To keep the values that you did not give, pass --reuse-values or your values file. If you want these changes, add" }}
{{- fail (printf "this upgrade could take the release down:\n- %s\n%s --set confirmRevision=%d" (uniq $losses | join "\n- ") $advice .Release.Revision) }}
{{- end }}
