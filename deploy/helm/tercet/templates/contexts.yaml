{{- /* The context of the `tercet` command in a pod: the nodes, and the pod's own credentials. */}}
{{- range $kind, $server := include "tercet.servers" . | fromYaml }}
{{- $addresses := list }}
{{- range .nodes }}{{ $addresses = append $addresses (printf "%s:%v" .host $server.ports.grpc) }}{{ end }}
{{- $context := dict "servers" $addresses "certs" "/etc/tercet/tls" }}
{{- /* App nodes require a certificate and no key pair. */}}
{{- if eq $kind "queue" }}{{ $_ := set $context "key" "/etc/tercet/key/key" }}{{ end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .name }}-context
  labels: {{ toJson .labels }}
data:
  contexts: {{ dict "current" "pod" "contexts" (dict "pod" $context) | toJson | quote }}
{{- end }}
