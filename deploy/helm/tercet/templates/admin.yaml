{{- /*
The admin pod creates the secrets inside the cluster. So no secret passes through Helm, and `helm template`
and Argo CD work like `helm install`. See docs/decisions/operations.md.
*/}}
{{- $name := printf "%s-admin" .Release.Name }}
{{- $labels := include "tercet.adminLabels" . }}
{{- $secrets := include "tercet.secrets" . | fromYaml }}
{{- $plan := include "tercet.plan" . | fromYaml }}
{{- $addresses := list }}
{{- range $plan.nodes }}{{ $addresses = append $addresses .address }}{{ end }}
{{- $context := dict "servers" $addresses "certs" "/run/tercet/operator" "key" "/run/tercet/operator/key" }}
{{- $files := dict "plan.json" (toJson $plan) "contexts" (dict "current" .Release.Name "contexts" (dict .Release.Name $context) | toJson) }}
{{- /* Another plan has another name. That restarts the pod, and it never sees a stale copy. */}}
{{- $configMap := printf "%s-%s" $name (toJson $files | sha256sum | trunc 10) }}
{{- $read := list $plan.operator $plan.operatorKey }}
{{- $written := list $plan.inventory }}
{{- range $plan.keys }}{{ $read = append $read .secret }}{{ end }}
{{- with $plan.keyPair }}{{ $written = append $written .secret }}{{ end }}
{{- with $plan.authority }}
  {{- $read = append $read .secret }}
  {{- range .certificates }}{{ $written = append $written .secret }}{{ end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $configMap }}
  labels: {{ $labels }}
data: {{ toJson $files }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
# It can neither change nor delete a key. Whoever can create secrets can get the tokens of the namespace's
# service accounts, so give Tercet a namespace of its own.
rules:
  # Kubernetes cannot limit this verb to names.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: {{ toJson $read }}}
  - {apiGroups: [""], resources: [secrets], verbs: [get, patch], resourceNames: {{ toJson $written }}}
  {{- with dig "authority" "retired" list $plan }}
  - {apiGroups: [""], resources: [secrets], verbs: [delete], resourceNames: {{ toJson . }}}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  replicas: 1
  # Two plans must not run at the same time.
  strategy: {type: Recreate}
  # A replacement copies all messages of a node, which can take hours.
  progressDeadlineSeconds: 86400
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- include "tercet.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      nodeSelector: {{ toJson .Values.admin.nodeSelector }}
      tolerations: {{ toJson .Values.admin.tolerations }}
      containers:
        - name: admin
          {{- include "tercet.image" . | nindent 10 }}
          command: [tercet, kubernetes]
          args: [/etc/tercet/admin/plan.json, --state=/run/tercet, --service-account=/run/kubernetes]
          env:
            - {name: TERCET_CONTEXTS, value: /etc/tercet/admin/contexts}
            - {name: TERCET_BACKUP_KEY, value: /etc/tercet/backup-key/key}
            - {name: TERCET_CLUSTER_KEY, value: /etc/tercet/cluster-key/key}
            - {name: TMPDIR, value: /var/tmp/tercet}
          {{- with .Values.backup.credentialsSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          # `helm --wait` returns when the plan is carried out and the cluster is healthy.
          readinessProbe:
            exec: {command: [test, -e, /run/tercet/ready]}
            periodSeconds: 2
          resources: {{ toJson .Values.admin.resources }}
          {{- include "tercet.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: admin, mountPath: /etc/tercet/admin, readOnly: true}
            - {name: kubernetes, mountPath: /run/kubernetes, readOnly: true}
            - {name: run, mountPath: /run/tercet}
            - {name: tmp, mountPath: /var/tmp/tercet}
            - {name: backup-key, mountPath: /etc/tercet/backup-key, readOnly: true}
            - {name: cluster-key, mountPath: /etc/tercet/cluster-key, readOnly: true}
            {{- if .Values.backup.claim }}
            - {name: backups, mountPath: /mnt/backups}
            {{- end }}
      volumes:
        - {name: admin, configMap: {name: {{ $configMap }}}}
        {{- include "tercet.serviceAccountVolume" . | nindent 8 }}
        - {name: run, emptyDir: {medium: Memory}}
        # These three are for `tercet backup`. The keys appear after this pod has created them.
        - {name: tmp, emptyDir: {}}
        - {name: backup-key, secret: {secretName: {{ quote $secrets.backupKey }}, defaultMode: 288, optional: true}}
        - {name: cluster-key, secret: {secretName: {{ quote $secrets.clusterKey }}, defaultMode: 288, optional: true}}
        {{- with .Values.backup.claim }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
