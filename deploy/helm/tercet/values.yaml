# The guide is docs/operate/kubernetes.md. RELEASE stands for the name of the Helm release, SERVER
# for queue or app, and N for a node's id.

image:
  repository: localhost/tercet
  # Default: the chart's appVersion. It is not used if the repository has a digest.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

queue:
  # An id belongs to one volume, and is never used again. Give each node a zone, or none:
  # {id: 1, zone: eu-west-1a}. The pod runs only in that zone, and gets it as --zone.
  # A node that you add to the list joins the cluster.
  nodes: [{id: 1}, {id: 2}, {id: 3}]
  # Nodes that have lost their volume, and the new id of each: {"2": 4}. The new node gets the old one's zone.
  replace: {}
  # Flags of `tercet server`, without the dashes. A list repeats its flag.
  settings: {shards: 2}
  # Kubernetes refuses a later change. To grow a volume, edit its claim.
  storage: {size: 50Gi, className: ""}
  resources:
    requests: {cpu: "1", memory: 1Gi}
    limits: {memory: 2Gi}
  nodeSelector: {}
  tolerations: []
  # A service account of yours, for example one that has a role at AWS for the backups.
  serviceAccountName: ""
  # For the files that settings name, such as that of push-ca.
  extraVolumes: []
  extraVolumeMounts: []
  # Further variables: [{secretRef: {name: NAME}}].
  envFrom: []

# The payment app. The keys that it shares with `queue` mean the same.
app:
  enabled: false
  nodes: [{id: 1}, {id: 2}, {id: 3}]
  replace: {}
  # Flags of `redpacket-app server`. `origin` is required: the address that browsers show.
  settings: {}
  storage: {size: 50Gi, className: ""}
  resources:
    requests: {cpu: "1", memory: 1Gi}
    limits: {memory: 2Gi}
  nodeSelector: {}
  tolerations: []
  serviceAccountName: ""
  extraVolumes: []
  extraVolumeMounts: []
  envFrom: []

# The pod RELEASE-admin creates the secrets, renews the certificates, and applies `nodes`, `replace` and
# `roles`. You run `tercet` in it. The nodes serve without it.
admin:
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 512Mi}
  nodeSelector: {}
  tolerations: []

backup:
  # s3://BUCKET/PREFIX, or /mnt/backups together with `claim`. Without a target there are no backups.
  target: ""
  interval: 5m
  keep: 7d
  # A secret with the AWS_ variables of the bucket.
  credentialsSecret: ""
  # A PersistentVolumeClaim (ReadWriteMany) that all pods mount at /mnt/backups.
  claim: ""
  # Starts a new cluster from a backup, TARGET@NUMBER. The secrets with the old keys must exist.
  restore: ""

# Whose tokens roles can trust. The nodes read this when they start.
oidc:
  # The service accounts of this Kubernetes cluster.
  serviceAccounts:
    enabled: false
    # `kubectl get --raw /.well-known/openid-configuration` prints it.
    issuer: https://kubernetes.default.svc.cluster.local
  # Other issuers. Only `url` is required.
  # - url: https://id.example.com
  #   console: tercet-console   # the console's client id, for single sign-on
  #   scopes: [groups]
  #   keys: https://id.internal/keys   # instead of the discovery
  #   caSecret: NAME            # a secret with the entry ca.crt
  #   clientSecret: NAME        # a secret with the entry secret
  issuers: []

# Roles by name; see docs/operate/roles.md. One that you remove from here is deleted.
#   orders:
#     serviceAccount: shop/*    # NAMESPACE/NAME
#     grants: ["orders*=send,receive"]
#   on-call:
#     issuer: https://id.example.com
#     audience: tercet-console  # default: tercet
#     claim: email              # default: sub
#     subject: "*@example.com"
#     maxSession: 8h            # 1m to 99m, or 1h to 12h; default: 1h
#     grants: ["*=operate"]
roles: {}

# Secrets of yours. For each that you do not name, the admin pod creates the one in the comment. Those have the
# label tercet.io/release=RELEASE, and remain after `helm uninstall`.
existingSecrets:
  # RELEASE-cluster-key, entry `key`. It encrypts all messages.
  clusterKey: ""
  # RELEASE-backup-key, entry `key`.
  backupKey: ""
  # RELEASE-app-session, entry `key`.
  sessionKey: ""
  # RELEASE-metrics, entry `token`.
  metricsToken: ""
  # RELEASE-authority, entries ca.crt and ca.key as `tercet cluster init` writes them to secrets/ca.
  authority: ""
  # Whether you provide RELEASE-SERVER-N-tls and RELEASE-operator-tls, each with ca.crt, tls.crt and tls.key.
  certificates: false

# Further names and IP addresses by which clients call the nodes. They are added to the certificates.
extraNames: []

# The label that holds a host's zone.
zoneLabel: topology.kubernetes.io/zone
# Turn this off only for a trial on one host.
oneNodePerHost: true

# Lets cert-manager issue and renew the certificates, instead of the admin pod.
certManager:
  enabled: false
  # An issuer that signs for this cluster only, and fills in ca.crt: {kind: Issuer, name: NAME}.
  # Default: the chart creates a certificate authority.
  issuerRef: {}

# Needs the Prometheus operator, and Prometheus in networkPolicy.clients.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

networkPolicy:
  enabled: true
  # Who may connect, besides the nodes. The app's HTTP port is open to all.
  clients:
    - podSelector: {matchLabels: {tercet.io/client: "true"}}
