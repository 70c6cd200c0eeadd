# The guide is docs/operate/kubernetes.md. RELEASE stands for the name of the Helm release, SERVER
# for queue or app, and N for a node's id. The chart creates no secret. It reads these:
#
#   RELEASE-SERVER-N-tls   ca.crt, tls.crt, tls.key   the node's certificate; see certManager
#   RELEASE-SERVER-N-key   key     the pod's key pair; a queue node starts without it
#   RELEASE-cluster-key    key     the cluster key
#   RELEASE-operator       key     the operator's key pair; only during the setup
#   RELEASE-metrics        token   without it, the nodes serve no metrics
#   RELEASE-app-session    key     the app's session key

image:
  repository: localhost/tercet
  # Default: the chart's appVersion. It is not used if the repository has a digest.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

queue:
  # An id belongs to one volume, and is never used again. Give each node a zone, or none:
  # {id: 1, zone: eu-west-1a}. The pod runs only in that zone, and gets it as --zone.
  nodes: [{id: 1}, {id: 2}, {id: 3}]
  # Flags of `tercet server`, without the dashes. A list repeats its flag.
  settings: {shards: 2}
  # Kubernetes refuses a later change. To grow a volume, edit its claim.
  storage: {size: 50Gi, className: ""}
  resources:
    requests: {cpu: "1", memory: 1Gi}
    limits: {memory: 2Gi}
  nodeSelector: {}
  tolerations: []
  # For the files that settings name, such as those of push-ca and restore.
  extraVolumes: []
  extraVolumeMounts: []
  # Further variables, such as the AWS_ ones of a bucket for backups: [{secretRef: {name: bucket}}].
  envFrom: []

# The payment app. The keys that it shares with `queue` mean the same.
app:
  enabled: false
  nodes: [{id: 1}, {id: 2}, {id: 3}]
  # Flags of `redpacket-app server`. `origin` is required: the address that browsers show.
  settings: {}
  storage: {size: 50Gi, className: ""}
  resources:
    requests: {cpu: "1", memory: 1Gi}
    limits: {memory: 2Gi}
  nodeSelector: {}
  tolerations: []
  extraVolumes: []
  extraVolumeMounts: []
  envFrom: []

# The label that holds a host's zone.
zoneLabel: topology.kubernetes.io/zone
# Turn this off only for a trial on one host.
oneNodePerHost: true

# Lets cert-manager issue and renew the secrets RELEASE-SERVER-N-tls.
certManager:
  enabled: false
  # An issuer that signs for this cluster only, and fills in ca.crt: {kind: Issuer, name: NAME}.
  # Default: the chart creates a certificate authority.
  issuerRef: {}
  # Further names and IP addresses by which clients call the nodes.
  extraNames: []

# Needs the Prometheus operator, the secret RELEASE-metrics, and Prometheus in networkPolicy.clients.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

networkPolicy:
  enabled: true
  # Who may connect, besides the nodes. The app's HTTP port is open to all.
  clients:
    - podSelector: {matchLabels: {tercet.io/client: "true"}}
