{{- /* The rules that values.schema.json cannot express, or not with a useful error. */}}
{{- if or (gt (len .Release.Name) 40) (not (regexMatch "^[a-z][a-z0-9-]*$" .Release.Name)) }}
  {{- fail "the release's name must begin with a letter, and have no dot and at most 40 characters" }}
{{- end }}
{{- if hasKey .Values.queue "enabled" }}
  {{- fail "queue.enabled is not a value: the queue always runs" }}
{{- end }}
{{- if and .Values.app.enabled (not .Values.app.settings.origin) }}
  {{- fail "app.settings.origin is missing; set it to the address that browsers show" }}
{{- end }}
{{- range $kind, $server := include "tercet.servers" . | fromYaml }}
  {{- $ids := list }}
  {{- $zones := list }}
  {{- range .nodes }}
    {{- $ids = append $ids .id }}
    {{- $zones = append $zones .zone | compact }}
  {{- end }}
  {{- if ne (len (uniq $ids)) (len $ids) }}
    {{- fail (printf "%s.nodes has an id twice: %v" $kind $ids) }}
  {{- end }}
  {{- if and $zones (or (ne (len $zones) (len $ids)) (lt (len (uniq $zones)) 3)) }}
    {{- fail (printf "%s.nodes: give each node one of at least three zones, or give none a zone" $kind) }}
  {{- end }}
  {{- if and $zones (hasKey .nodeSelector $.Values.zoneLabel) }}
    {{- fail (printf "%s.nodeSelector must not name a zone, because %s.nodes does" $kind $kind) }}
  {{- end }}
  {{- range $flag, $_ := .settings }}
    {{- if has $flag (list "node" "zone" "member" "data" "grpc" "http" "tcp" "tls" "queue" "queue-key" "operator-key" "cluster-key") }}
      {{- fail (printf "%s.settings.%s is set by the chart; remove it" $kind $flag) }}
    {{- end }}
    {{- if has $flag (list "plain" "keyless" "local-key" "open-registration") }}
      {{- fail (printf "%s.settings.%s would turn off TLS or keys; remove it" $kind $flag) }}
    {{- end }}
  {{- end }}
{{- end }}
