{{- /*
Each node is a StatefulSet of one pod. So it has its own zone, and mounts only its own certificate:
a compromised pod cannot act as another node.
*/}}
{{- $servers := include "tercet.servers" . | fromYaml }}
{{- $secrets := include "tercet.secrets" . | fromYaml }}
{{- $backup := .Values.backup }}
{{- range $kind, $server := $servers }}
{{- $isQueue := eq $kind "queue" }}
{{- $hasToken := and $isQueue $.Values.oidc.serviceAccounts.enabled }}
{{- /* The queue nodes store the backups of both servers. The app's nodes read them only for a restore. */}}
{{- $hasStore := or $backup.restore (and $isQueue $backup.target) }}
{{- /* The secrets that all nodes of this server mount, by their directory in /etc/tercet. */}}
{{- $shared := ternary (dict "cluster-key" $secrets.clusterKey "operator-key" $secrets.operatorKey) (dict "key" $secrets.appKey) $isQueue }}
{{- $_ := set $shared "backup-key" $secrets.backupKey }}
{{- range $index, $issuer := ternary $.Values.oidc.issuers list $isQueue }}
  {{- with .caSecret }}{{ $_ = set $shared (printf "oidc-%d-ca" $index) . }}{{ end }}
  {{- with .clientSecret }}{{ $_ = set $shared (printf "oidc-%d-client" $index) . }}{{ end }}
{{- end }}
{{- $envFrom := $server.envFrom | default list }}
{{- if and $hasStore $backup.credentialsSecret }}
  {{- $envFrom = append $envFrom (dict "secretRef" (dict "name" $backup.credentialsSecret)) }}
{{- end }}
{{- range $node := $server.nodes }}
{{- $labels := merge (dict "tercet.io/node" (toString $node.id)) $server.labels }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $node.name }}
  labels: {{ toJson $labels }}
spec:
  serviceName: {{ $server.name }}-nodes
  replicas: 1
  # A rolling update would restart all StatefulSets at the same time.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {{ toJson $labels }}
  template:
    metadata:
      labels: {{ toJson $labels }}
    spec:
      # Longer than the wait of preStop, --shutdown-delay-ms and the stop itself together.
      terminationGracePeriodSeconds: 130
      {{- include "tercet.pod" $ | nindent 6 }}
      {{- with $server.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- $selector := deepCopy $server.nodeSelector }}
      {{- with $node.zone }}{{ $_ := set $selector $.Values.zoneLabel . }}{{ end }}
      nodeSelector: {{ toJson $selector }}
      tolerations: {{ toJson $server.tolerations }}
      {{- if $.Values.oneNodePerHost }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector:
                matchLabels: {{ toJson $server.labels }}
              topologyKey: kubernetes.io/hostname
      {{- end }}
      containers:
        - name: {{ $kind }}
          {{- include "tercet.image" $ | nindent 10 }}
          command: [{{ ternary "tercet" "redpacket-app" $isQueue }}, server]
          # The settings are flags and no ConfigMap, so that they change together with the image.
          args:
            - --node={{ $node.id }}
            {{- with $node.zone }}
            - --zone={{ . }}
            {{- end }}
            - --data=/var/lib/tercet/{{ $kind }}
            {{- range $listener, $port := $server.ports }}
            {{- /* `kubectl port-forward` connects to the pod's loopback address. */}}
            - --{{ $listener }}={{ has $listener (list "http" "public-grpc") | ternary "0.0.0.0" "$(POD_IP)" }}:{{ $port }}
            {{- end }}
            {{- range $server.nodes }}
            - --member={{ .id }}={{ .host }}:{{ $server.ports.grpc }}
            {{- end }}
            - --tls=/etc/tercet/tls
            # Only nodes and the operators of the payments have a certificate.
            - --tls-open=http
            - --tls-open=grpc
            - --backup-key=/etc/tercet/backup-key/key
            {{- with $backup.restore }}
            - {{ print "--restore=" . | quote }}
            {{- end }}
            {{- if $isQueue }}
            - --operator-key=/etc/tercet/operator-key/key
            - --cluster-key=/etc/tercet/cluster-key/key
            {{- with $backup.target }}
            - {{ print "--backup-target=" . | quote }}
            - --backup-interval={{ $backup.interval }}
            - --backup-keep={{ $backup.keep }}
            {{- range dig "app" "nodes" list $servers }}
            - --backup-with={{ .host }}:{{ $servers.app.ports.grpc }}
            {{- end }}
            {{- end }}
            {{- include "tercet.issuerFlags" $.Values.oidc | trim | nindent 12 }}
            {{- if not (hasKey $server.settings "tcp-route") }}
            {{- range $server.nodes }}
            - --tcp-route={{ .host }}:{{ $server.ports.tcp }}
            {{- end }}
            {{- end }}
            {{- else }}
            - --queue-key=/etc/tercet/key/key
            {{- range $servers.queue.nodes }}
            - --queue={{ .host }}:{{ $servers.queue.ports.grpc }}
            {{- end }}
            {{- end }}
            {{- include "tercet.flags" $server.settings | trim | nindent 12 }}
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: TERCET_CLUSTER_NAME, value: "{{ $.Release.Namespace }}/{{ $.Release.Name }}"}
            - {name: TERCET_CONTEXTS, value: /etc/tercet/context/contexts}
            - name: TERCET_METRICS_TOKEN
              valueFrom: {secretKeyRef: {name: {{ quote $secrets.metricsToken }}, key: token}}
            {{- if $isQueue }}
            - {name: TMPDIR, value: /run/tercet}
            {{- else }}
            - name: TERCET_SESSION_KEY
              valueFrom: {secretKeyRef: {name: {{ quote $secrets.sessionKey }}, key: key}}
            {{- end }}
          {{- with $envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            {{- range $listener, $port := $server.ports }}
            - {name: {{ $listener }}, containerPort: {{ $port }}}
            {{- end }}
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            failureThreshold: 6
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            # Fails within the 3 s for which a node serves after SIGTERM.
            periodSeconds: 1
            failureThreshold: 2
            timeoutSeconds: 2
          lifecycle:
            # Waits until each shard keeps a majority without this node. A hook can only delay a stop.
            preStop:
              exec:
                command: [tercet, node, check-stop, --wait, 90s, "{{ if not $isQueue }}a{{ end }}{{ $node.id }}"]
          resources: {{ toJson $server.resources }}
          {{- include "tercet.containerSecurity" $ | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tercet}
            - {name: context, mountPath: /etc/tercet/context, readOnly: true}
            - {name: tls, mountPath: /etc/tercet/tls, readOnly: true}
            {{- range $directory, $secret := $shared }}
            - {name: {{ $directory }}, mountPath: /etc/tercet/{{ $directory }}, readOnly: true}
            {{- end }}
            {{- if $isQueue }}
            - {name: run, mountPath: /run/tercet}
            {{- end }}
            {{- if $hasToken }}
            - {name: kubernetes, mountPath: /run/kubernetes, readOnly: true}
            {{- end }}
            {{- if and $hasStore $backup.claim }}
            - {name: backups, mountPath: /mnt/backups}
            {{- end }}
            {{- range $server.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      # The pod waits for its secrets. The programs refuse a key that all users can read; 288 is the mode 0440.
      volumes:
        - {name: context, configMap: {name: {{ $server.name }}-context}}
        - {name: tls, secret: {secretName: {{ $node.name }}-tls, defaultMode: 288}}
        {{- range $directory, $secret := $shared }}
        - {name: {{ $directory }}, secret: {secretName: {{ quote $secret }}, defaultMode: 288}}
        {{- end }}
        {{- if $isQueue }}
        - {name: run, emptyDir: {medium: Memory}}
        {{- end }}
        {{- if $hasToken }}
        {{- include "tercet.serviceAccountVolume" $ | nindent 8 }}
        {{- end }}
        {{- if and $hasStore $backup.claim }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote $backup.claim }}}}
        {{- end }}
        {{- range $server.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $server.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ quote $server.storage.size }}}}
{{- end }}
{{- end }}
