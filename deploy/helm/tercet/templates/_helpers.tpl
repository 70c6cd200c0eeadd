{{/* The enabled servers as YAML: the values of each, its name, ports, labels and nodes' hosts. */}}
{{- define "tercet.servers" -}}
{{- $ports := dict "queue" (dict "grpc" 7101 "http" 7201 "tcp" 7301) "app" (dict "grpc" 7401 "http" 7501) }}
{{- $servers := dict }}
{{- range $kind := ternary (list "queue" "app") (list "queue") (eq .Values.app.enabled true) }}
  {{- $server := deepCopy (get $.Values $kind) }}
  {{- $name := printf "%s-%s" $.Release.Name $kind }}
  {{- range $server.nodes }}
    {{- $_ := set . "name" (printf "%s-%d" $name (int .id)) }}
    {{- $_ = set . "host" (printf "%s-0.%s-nodes.%s.svc" .name $name $.Release.Namespace) }}
  {{- end }}
  {{- $labels := dict "app.kubernetes.io/name" (print "tercet-" $kind) "app.kubernetes.io/instance" $.Release.Name }}
  {{- $_ := set $servers $kind (merge $server (dict "name" $name "ports" (get $ports $kind) "labels" $labels)) }}
{{- end }}
{{- toYaml $servers }}
{{- end }}

{{/* A map of settings as a YAML list of flags. */}}
{{- define "tercet.flags" -}}
{{- range $flag, $setting := . }}
  {{- range $value := ternary $setting (list $setting) (kindIs "slice" $setting) }}
    {{- if not (kindIs "bool" $value) }}
- {{ printf "--%s=%s" $flag (ternary $value (toJson $value) (kindIs "string" $value)) | quote }}
    {{- else if $value }}
- --{{ $flag }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
