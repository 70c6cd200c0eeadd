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
{{- if gt (list .Values.certManager.enabled .Values.existingSecrets.certificates .Values.existingSecrets.authority | compact | len) 1 }}
  {{- fail "choose only one of certManager.enabled, existingSecrets.certificates and existingSecrets.authority" }}
{{- end }}
{{- range $value := list "target" "restore" }}
  {{- $place := get $.Values.backup $value }}
  {{- if and $place (not (hasPrefix "s3://" $place)) (not (and $.Values.backup.claim (regexMatch "^/mnt/backups($|[/@])" $place))) }}
    {{- fail (printf "backup.%s must begin with s3://, or with /mnt/backups if you set backup.claim" $value) }}
  {{- end }}
{{- end }}
{{- $issuers := list }}
{{- range .Values.oidc.issuers }}{{ $issuers = append $issuers .url }}{{ end }}
{{- range $name, $role := .Values.roles }}
  {{- if not $role }}
  {{- else if .serviceAccount }}
    {{- if or .issuer .subject .claim }}
      {{- fail (printf "roles.%s has a serviceAccount, so remove its issuer, subject and claim" $name) }}
    {{- else if not $.Values.oidc.serviceAccounts.enabled }}
      {{- fail (printf "roles.%s needs oidc.serviceAccounts.enabled=true" $name) }}
    {{- end }}
  {{- else if not (and .subject (has .issuer $issuers)) }}
    {{- fail (printf "roles.%s needs a serviceAccount, or a subject and an issuer that is in oidc.issuers" $name) }}
  {{- end }}
{{- end }}
{{- range $kind, $server := include "tercet.servers" . | fromYaml }}
  {{- $ids := list }}
  {{- $zones := list }}
  {{- $replaced := list }}
  {{- range .nodes }}
    {{- $ids = concat $ids .replaces (list .id) }}
    {{- $replaced = concat $replaced (toStrings .replaces) }}
    {{- $zones = append $zones .zone | compact }}
  {{- end }}
  {{- if ne (len (uniq $ids)) (len $ids) }}
    {{- fail (printf "%s.nodes and %s.replace have an id twice; a new node needs a new id: %v" $kind $kind $ids) }}
  {{- end }}
  {{- range $old, $_ := .replace }}
    {{- if not (has $old $replaced) }}
      {{- fail (printf "%s.replace.%s: there is no such node in %s.nodes" $kind $old $kind) }}
    {{- end }}
  {{- end }}
  {{- if and $zones (or (ne (len $zones) (len .nodes)) (lt (len (uniq $zones)) 3)) }}
    {{- fail (printf "%s.nodes: give each node one of at least three zones, or give none a zone" $kind) }}
  {{- end }}
  {{- if and $zones (hasKey .nodeSelector $.Values.zoneLabel) }}
    {{- fail (printf "%s.nodeSelector must not name a zone, because %s.nodes does" $kind $kind) }}
  {{- end }}
  {{- if eq (toString .serviceAccountName) (printf "%s-admin" $.Release.Name) }}
    {{- fail (printf "%s.serviceAccountName would let the nodes read all keys; use another account" $kind) }}
  {{- end }}
  {{- range $flag, $_ := .settings }}
    {{- if has $flag (list "node" "zone" "member" "data" "grpc" "http" "tcp" "tls" "queue" "queue-key" "operator-key" "cluster-key") }}
      {{- fail (printf "%s.settings.%s is set by the chart; remove it" $kind $flag) }}
    {{- end }}
    {{- if or (hasPrefix "backup-" $flag) (has $flag (list "restore" "oidc-issuer")) }}
      {{- fail (printf "%s.settings.%s is set by the chart; use the values `backup` and `oidc`" $kind $flag) }}
    {{- end }}
    {{- if has $flag (list "plain" "keyless" "local-key" "open-registration") }}
      {{- fail (printf "%s.settings.%s would turn off TLS or keys; remove it" $kind $flag) }}
    {{- end }}
  {{- end }}
{{- end }}
