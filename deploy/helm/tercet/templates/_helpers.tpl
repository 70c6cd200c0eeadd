{{/* The enabled servers as YAML: the values of each, its name, ports, labels and nodes. A node has its
present id, the ids that it replaces, its host, and all the names in its certificate. */}}
{{- define "tercet.servers" -}}
{{- $ports := dict "queue" (dict "grpc" 7101 "public-grpc" 7001 "http" 7201 "tcp" 7301) "app" (dict "grpc" 7401 "http" 7501) }}
{{- $servers := dict }}
{{- range $kind := ternary (list "queue" "app") (list "queue") (eq .Values.app.enabled true) }}
  {{- $server := deepCopy (get $.Values $kind) }}
  {{- $name := printf "%s-%s" $.Release.Name $kind }}
  {{- range $node := $server.nodes }}
    {{- $replaces := list }}
    {{- /* A replacement may have been replaced too. */}}
    {{- range until (len $server.replace) }}
      {{- with get $server.replace (toString (int $node.id)) }}
        {{- $replaces = append $replaces (int $node.id) }}
        {{- $_ := set $node "id" (int .) }}
      {{- end }}
    {{- end }}
    {{- $_ := set . "replaces" $replaces }}
    {{- $_ = set . "name" (printf "%s-%d" $name (int .id)) }}
    {{- $_ = set . "host" (printf "%s-0.%s-nodes.%s.svc" .name $name $.Release.Namespace) }}
    {{- $_ = set . "names" (concat (list .host $name (printf "%s.%s.svc" $name $.Release.Namespace) "localhost") $.Values.extraNames) }}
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

{{/* The names of the secrets that do not belong to one node, as YAML. */}}
{{- define "tercet.secrets" -}}
{{- range $value, $suffix := dict "clusterKey" "cluster-key" "backupKey" "backup-key" "sessionKey" "app-session" "metricsToken" "metrics" "authority" "authority" }}
{{ $value }}: {{ get $.Values.existingSecrets $value | default (printf "%s-%s" $.Release.Name $suffix) | quote }}
{{- end }}
operator: {{ .Release.Name }}-operator-tls
operatorKey: {{ .Release.Name }}-operator-key
appKey: {{ .Release.Name }}-app-key
inventory: {{ .Release.Name }}-inventory
{{- end }}

{{- define "tercet.adminLabels" -}}
{{ dict "app.kubernetes.io/name" "tercet-admin" "app.kubernetes.io/instance" .Release.Name | toJson }}
{{- end }}

{{- define "tercet.image" -}}
image: "{{ .Values.image.repository }}{{ if not (contains "@" .Values.image.repository) }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ end }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "tercet.pod" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# A pod that needs a token has the volume `kubernetes`.
automountServiceAccountToken: false
# The programs read settings from variables that begin with TERCET_.
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
{{- end }}

{{- define "tercet.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The volume with the credentials of the pod's service account. */}}
{{- define "tercet.serviceAccountVolume" -}}
- name: kubernetes
  projected:
    defaultMode: 288
    sources:
      - serviceAccountToken: {path: token}
      - configMap: {name: kube-root-ca.crt}
      - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
{{- end }}

{{/* The values of --oidc-issuer, as a YAML list of flags. */}}
{{- define "tercet.issuerFlags" -}}
{{- if .serviceAccounts.enabled }}
{{- /* The API server has the keys whatever the issuer's name is, and the token goes to nobody else. */}}
- --oidc-issuer={{ .serviceAccounts.issuer }} keys=https://$(KUBERNETES_SERVICE_HOST):$(KUBERNETES_SERVICE_PORT)/openid/v1/jwks ca=/run/kubernetes/ca.crt token=/run/kubernetes/token
{{- end }}
{{- range $index, $issuer := .issuers }}
  {{- $words := list .url }}
  {{- with .console }}{{ $words = append $words (print "console=" .) }}{{ end }}
  {{- with .keys }}{{ $words = append $words (print "keys=" .) }}{{ end }}
  {{- range .scopes }}{{ $words = append $words (print "scope=" .) }}{{ end }}
  {{- if .caSecret }}{{ $words = append $words (printf "ca=/etc/tercet/oidc-%d-ca/ca.crt" $index) }}{{ end }}
  {{- if .clientSecret }}{{ $words = append $words (printf "secret=/etc/tercet/oidc-%d-client/secret" $index) }}{{ end }}
- {{ print "--oidc-issuer=" (join " " $words) | quote }}
{{- end }}
{{- end }}
