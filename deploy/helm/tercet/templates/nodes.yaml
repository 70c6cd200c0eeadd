{{- /*
Each node is a StatefulSet of one pod. So it has its own zone, and mounts only its own certificate
and key pair: a compromised pod cannot act as another node.
*/}}
{{- $servers := include "tercet.servers" . | fromYaml }}
{{- range $kind, $server := $servers }}
{{- $isQueue := eq $kind "queue" }}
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
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # Nodes never call Kubernetes.
      automountServiceAccountToken: false
      # The servers read settings from variables that begin with TERCET_.
      enableServiceLinks: false
      imagePullSecrets: {{ toJson $.Values.image.pullSecrets }}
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
          image: "{{ $.Values.image.repository }}{{ if not (contains "@" $.Values.image.repository) }}:{{ $.Values.image.tag | default $.Chart.AppVersion }}{{ end }}"
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          {{- if $isQueue }}
          command:
            - /bin/sh
            - -ec
            # The node needs key files that only it can read, so the secrets are copied to memory.
            - |
              umask 077
              rm -f /run/tercet/*.key
              cat /etc/tercet/cluster-key/key > /run/tercet/cluster.key
              if [ -e /etc/tercet/operator/key ]; then
                cat /etc/tercet/operator/key > /run/tercet/operator.key
                export TERCET_OPERATOR_KEY=/run/tercet/operator.key
              fi
              exec tercet server "$@"
            - sh
          {{- else }}
          command: [redpacket-app, server]
          {{- end }}
          # The settings are flags and no ConfigMap, so that they change together with the image.
          args:
            - --node={{ $node.id }}
            {{- with $node.zone }}
            - --zone={{ . }}
            {{- end }}
            - --data=/var/lib/tercet/{{ $kind }}
            {{- range $listener, $port := $server.ports }}
            {{- /* `kubectl port-forward` connects to the pod's loopback address. */}}
            - --{{ $listener }}={{ eq $listener "http" | ternary "0.0.0.0" "$(POD_IP)" }}:{{ $port }}
            {{- end }}
            {{- range $server.nodes }}
            - --member={{ .id }}={{ .host }}:{{ $server.ports.grpc }}
            {{- end }}
            - --tls=/etc/tercet/tls
            # Probes, SQS clients and the phones' proxy have no certificate.
            - --tls-open=http
            {{- if $isQueue }}
            - --cluster-key=/run/tercet/cluster.key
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
            - {name: TERCET_CONTEXTS, value: /etc/tercet/context/contexts}
            - name: TERCET_METRICS_TOKEN
              valueFrom:
                secretKeyRef:
                  name: {{ $.Release.Name }}-metrics
                  key: token
                  optional: {{ not $.Values.serviceMonitor.enabled }}
            {{- if $isQueue }}
            - {name: TMPDIR, value: /run/tercet}
            {{- else }}
            - name: TERCET_SESSION_KEY
              valueFrom: {secretKeyRef: {name: {{ $server.name }}-session, key: key}}
            {{- end }}
          {{- with $server.envFrom }}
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
                {{- if $isQueue }}
                command:
                  - /bin/sh
                  - -c
                  - |
                    [ -e /etc/tercet/key/key ] || export TERCET_KEY=/run/tercet/operator.key
                    exec tercet node check-stop --wait 90s {{ $node.id }}
                {{- else }}
                command: [tercet, node, check-stop, --wait, 90s, a{{ $node.id }}]
                {{- end }}
          resources: {{ toJson $server.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tercet}
            - {name: context, mountPath: /etc/tercet/context, readOnly: true}
            - {name: tls, mountPath: /etc/tercet/tls, readOnly: true}
            - {name: key, mountPath: /etc/tercet/key, readOnly: true}
            {{- if $isQueue }}
            - {name: cluster-key, mountPath: /etc/tercet/cluster-key, readOnly: true}
            - {name: operator, mountPath: /etc/tercet/operator, readOnly: true}
            - {name: run, mountPath: /run/tercet}
            {{- end }}
            {{- range $server.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      # The programs refuse a key that all users can read. 288 is the mode 0440.
      volumes:
        - {name: context, configMap: {name: {{ $server.name }}-context}}
        - {name: tls, secret: {secretName: {{ $node.name }}-tls, defaultMode: 288}}
        # The running queue creates the key pairs, so its own pods start without one.
        - {name: key, secret: {secretName: {{ $node.name }}-key, defaultMode: 288, optional: {{ $isQueue }}}}
        {{- if $isQueue }}
        - {name: cluster-key, secret: {secretName: {{ $.Release.Name }}-cluster-key, defaultMode: 288}}
        # Deleted after the setup.
        - {name: operator, secret: {secretName: {{ $.Release.Name }}-operator, defaultMode: 288, optional: true}}
        - {name: run, emptyDir: {medium: Memory}}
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
