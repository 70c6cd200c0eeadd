{{/* What the admin pod is to do, as YAML. cluster/cli/src/kubernetes/plan.rs describes the fields. */}}
{{- define "tercet.plan" -}}
{{- $servers := include "tercet.servers" . | fromYaml }}
{{- $secrets := include "tercet.secrets" . | fromYaml }}
{{- $given := .Values.existingSecrets }}
release: {{ quote .Release.Name }}
inventory: {{ $secrets.inventory }}
operator: {{ $secrets.operator }}
operatorKey: {{ $secrets.operatorKey }}
keys:
  {{- range list "clusterKey" "backupKey" (ternary "sessionKey" "" .Values.app.enabled) | compact }}
  {{- /* A backup can be read only with the old keys. */}}
  - {secret: {{ get $secrets . | quote }}, file: key, create: {{ if or (get $given .) $.Values.backup.restore }}never{{ else }}once{{ end }}}
  {{- end }}
  - {secret: {{ quote $secrets.metricsToken }}, file: token, create: {{ if $given.metricsToken }}never{{ else }}always{{ end }}}
{{- if not (or $given.certificates .Values.certManager.enabled) }}
{{- $retired := list }}
authority:
  secret: {{ quote $secrets.authority }}
  create: {{ if $given.authority }}never{{ else }}once{{ end }}
  certificates:
    - {secret: {{ $secrets.operator }}, names: [operator.client.tercet]}
    {{- range $kind, $server := $servers }}
    {{- range .nodes }}
    {{- range .replaces }}{{ $retired = append $retired (printf "%s-%d-tls" $server.name (int .)) }}{{ end }}
    - secret: {{ .name }}-tls
      names:
        - {{ .id }}.{{ $kind }}.node.tercet
        {{- range .names }}
        - {{ quote . }}
        {{- end }}
    {{- end }}
    {{- end }}
  retired: {{ toJson $retired }}
{{- end }}
nodes:
  {{- range $kind, $server := $servers }}
  {{- $prefix := eq $kind "queue" | ternary "" "a" }}
  {{- range .nodes }}
  - name: "{{ $prefix }}{{ .id }}"
    address: {{ .host }}:{{ $server.ports.grpc }}
    replaces: [{{ range .replaces }}"{{ $prefix }}{{ . }}", {{ end }}]
  {{- end }}
  {{- end }}
{{- if .Values.app.enabled }}
keyPair:
  secret: {{ $secrets.appKey }}
  grants:
    - "credits-*=manage,send,receive"
    - "packet-*=manage,send,receive"
    - "webhooks-*=manage,send,receive"
    {{- with get .Values.app.settings "journal-topic" }}
    - "{{ . }}-*=manage,send"
    {{- end }}
{{- end }}
{{- $accounts := .Values.oidc.serviceAccounts }}
{{- if $accounts.enabled }}
serviceAccountIssuer: {{ quote $accounts.issuer }}
{{- end }}
{{- $roles := list }}
{{- range $name, $role := .Values.roles }}
{{- with $role }}
  {{- $planned := merge (omit . "serviceAccount") (dict "name" $name "audience" "tercet" "claim" "sub" "maxSession" "1h") }}
  {{- with .serviceAccount }}
    {{- $planned = merge $planned (dict "issuer" $accounts.issuer "subject" (print "system:serviceaccount:" (replace "/" ":" .))) }}
  {{- end }}
  {{- $roles = append $roles $planned }}
{{- end }}
{{- end }}
roles: {{ toJson $roles }}
{{- end }}
