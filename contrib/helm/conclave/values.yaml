# The manual is docs/operating/kubernetes.md.

image:
  # No image is published: push yours to a registry, and name it here.
  repository: conclave
  # By default, the chart's appVersion. It may end in @sha256:DIGEST.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with the registry's credentials.
  pullSecrets: []

# The name of the objects. By default, the release's name, plus "-conclave" unless it has that word.
fullnameOverride: ""

# The number of members. New pods join by themselves, and a hook removes surplus members.
replicas: 3

shrink:
  # Goes on if that hook finds no leader, or cannot ask the members. Surplus members then still count
  # toward the majority. It still fails if a ready member counts one of them as a voter.
  force: false

bootstrap:
  # Whether an empty cluster starts if all volumes are empty and there is no backup to restore.
  # Even then, only the first does: a hook notes in the ConfigMap NAME-has-run that a cluster has run.
  enabled: true
  # On this day in UTC, such as 2027-01-31, an empty cluster starts despite that note and `restore.strict`.
  foundEmpty: ""

# The most state that the cluster keeps in memory, in Mi or Gi. Job bodies on disk do not count.
quota: 2Gi
# The client connections per member that the memory limit allows for.
connections: 1000

resources:
  # The request.
  cpu: 250m
  # Set it only if your platform requires a limit, since throttling delays heartbeats.
  cpuLimit: ""
  # The request and the limit, in Mi or Gi. By default, derived from `quota` and `connections`.
  memory: ""

# Each member's volume. Kubernetes does not let a StatefulSet change these later.
storage:
  # Checkpoints, the log and the bodies of jobs share it. Jobs are rejected before it is full.
  # For a backlog above 15 GiB, raise it together with `settings.queue-disk-bytes`.
  # By default, a running cluster keeps its size, and a new one gets 30Gi. `helm template` and Argo CD
  # cannot tell them apart, and render 20Gi.
  size: ""
  # Set it if the default class is not backed by SSDs.
  className: ""

# Further flags of `conclave serve`, such as `log-format: json`. A flag that is null is left out.
settings: {}

# Set it if the pods have IPv6 addresses only.
ipv6: false

# Gives full access to every pod that can reach these ports: clients, peers or all. Without it, the client port
# needs `auth.enabled` or `tls.requireClientCertificates`, and the peer port needs `tls.enabled`.
trustedNetwork: ""

tls:
  # Encrypts the client port and the peer port, with certificates from Secrets or from cert-manager.
  enabled: false
  # Secrets with the keys tls.crt, tls.key and ca.crt: one for the client port, one for the peer port.
  serverSecret: ""
  peerSecret: ""
  certManager:
    enabled: false
    # The issuer for the client port, such as {name: internal, kind: ClusterIssuer}. By default, the
    # chart creates a CA. The peer port always gets a CA of its own.
    issuerRef: {}
    # Further DNS names at which clients reach the cluster.
    extraDnsNames: []
    clusterDomain: cluster.local
  # Whether clients need a certificate from the CA of the client port.
  requireClientCertificates: false
  # Also accepts plaintext on both ports, while a running cluster changes to TLS. Certificates then protect neither.
  allowPlaintext: false

auth:
  # Creates the user root, and enables authentication.
  enabled: false
  # A Secret with the password of root, and its key there.
  secret: ""
  secretKey: password
  # Each role's grants, as for `conclave auth apply`. An entry here or in `users` that is null is left out.
  #   mail: [{access: readwrite, queue: mail}]
  roles: {}
  # Each user's roles, and a Secret with the password. `secretKey` defaults to "password".
  #   mailer: {roles: [mail], secret: mailer}
  # A user that logs in with a token of an issuer has no Secret.
  #   k8s:system:serviceaccount:shop:mailer: {roles: [mail]}
  users: {}
  # Deletes all users and roles that are not listed, except root.
  prune: false
  # The text of a file with `auth.roles`, `auth.users` and `auth.prune`, in place of the values above:
  # --set-file auth.file=users.yaml. Helm replaces it as a whole, so what you delete from it stays deleted.
  file: ""
  # Logins without passwords; see docs/operating/logins.md. Changing these two values restarts the members.
  kubernetes:
    # Lets pods log in with the tokens of their service accounts, as k8s:system:serviceaccount:NAMESPACE:NAME.
    enabled: false
    # What those tokens must be for. By default, the name of the objects and the namespace: conclave.infra.
    audience: ""
  # Other issuers, each with `name`, `url` and `audience`, and optionally `claim`, `keys` and `caSecret`.
  # That is a Secret with the key ca.crt, if the issuer has a private CA.
  #   - {name: github, url: "https://token.actions.githubusercontent.com", audience: conclave.example}
  issuers: []

backup:
  enabled: false
  # An existing bucket in S3-compatible storage, as s3://BUCKET or s3://BUCKET/FOLDER. A new cluster
  # starts from the newest backup there, so give each environment its own.
  url: ""
  # A Secret with variables for the storage: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and AWS_REGION
  # or AWS_ENDPOINT_URL. Without keys, the pods use the cloud role of their service account or node.
  secret: ""
  # A Secret with the key ca.crt, if the storage has a private CA or a self-signed certificate.
  caSecret: ""
  # Without `url`, backups go to this existing PersistentVolumeClaim, which outlives the release.
  # User 65532 must be able to write to it.
  claim: ""
  # In cron's format, in UTC.
  schedule: "17 * * * *"
  # How many snapshots to keep. Each contains the bodies of all jobs. With 0, none is ever deleted.
  keep: 24
  # A backup fails if it takes longer.
  timeoutMinutes: 30
  # With `alerts.enabled`, an alert fires once the last backup is this old. 0 stands for 3 if the
  # schedule runs every hour, and for 26 if it runs every day. Any other schedule needs a number.
  alertAfterHours: 0

restore:
  # What the cluster starts from if all volumes are empty: an s3:// URL, or a path on `backup.claim`,
  # which all members then mount. NAME-*.db is the newest of a series. By default, that at `backup.url`.
  from: ""
  # Whether the pods wait, rather than start an empty cluster, if no backup matches `from` but its folder
  # has others, as after a release was installed under another name. Releases that share a folder set it to false.
  strict: true
  # Restores a backup of a release with another name or namespace, as for staging.
  foreign: false
  # With `foreign` or `snapshot`: this release replaces that one, and takes over its backups and its relays' database.
  keepFounding: false
  # A file on a `backup.claim` that members cannot share. While it is set, only the first member runs.
  snapshot: ""
  # For `snapshot`: the flag --large-revisions of `conclave snapshot restore`.
  largeRevisions: false

# Runs `conclave postgres relay` for one database; see docs/operating/relay.md.
relay:
  enabled: false
  # A Secret with the database's URL, and its key there. All its keys are files in /etc/conclave/postgres.
  secret: ""
  secretKey: url
  # With `auth.enabled`, the one of `auth.users` as which the relays log in.
  user: ""
  # One is active, and the others stand by.
  replicas: 2
  # At least their request of 100m.
  cpuLimit: ""
  # Further flags, such as --poll=20ms.
  extraArgs: []

podDisruptionBudget:
  # Lets node drains evict only one member at a time.
  enabled: true

# Whether members run on different nodes, and evenly across zones: required, preferred or none.
spread:
  nodes: required
  zones: preferred

# These apply to the members, the relays and the pods of the chart's jobs.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# Where the platform assigns IDs, as OpenShift does, set it to false. That leaves out the three IDs below.
fixedIds: true
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # The default makes every file group-writable on each mount.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# For members and jobs. The account needs no role, even with `auth.kubernetes`.
serviceAccount:
  create: false
  # By default, the name of the objects with `create`, and the namespace's default account without.
  name: ""
  # For the account that the chart creates.
  annotations: {}

# For the pods of jobs only.
jobs:
  # At least their request of 100m.
  cpuLimit: ""
  # These add to the values above and override them, such as to turn off a mesh's sidecar.
  podLabels: {}
  podAnnotations: {}

# For the members only, such as to mount the keys that `auth-token` names.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

networkPolicy:
  # Opens the peer port to the members only, and all other ports to everyone. It applies without `enabled`, if
  # users or certificates protect the client port. Policies add up, so set it to false if you have your own.
  peers: true
  # Restricts all ports. The lists take the entries of an ingress rule's `from`.
  enabled: false
  # Who may reach the client port. By default, the pods of this namespace.
  clients:
    - podSelector: {}
  # Who may reach the metrics port. By default, the pods of all namespaces.
  metrics:
    - namespaceSelector: {}

# These two need the Prometheus Operator. `labels` are those by which your Prometheus selects objects.
podMonitor:
  enabled: false
  interval: 15s
  labels: {}
alerts:
  enabled: false
  labels: {}
  # Added to every alert, such as `severity: page`.
  ruleLabels: {}
  # For single alerts, by name:
  #   ConclaveNoLeader: {severity: page}
  #   ConclaveJobsFail: {enabled: false}
  rules: {}
