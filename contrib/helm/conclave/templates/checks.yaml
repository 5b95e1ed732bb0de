{{- /* Rules that involve several values. values.schema.json checks each value alone. */}}
{{- with .Values }}

{{- /* A tag that names no version, such as "latest", counts as the chart's version. */}}
{{- if regexMatch `^v?0\.1\.[0-6](\D|$)` .image.tag }}
{{- fail (printf "image.tag is %s, but this chart needs an image of 0.1.7 or later. To upgrade a running cluster, set image.tag to an image of 0.1.7, and finish that upgrade before the next. To keep this image, use the chart of 0.1.7." .image.tag) }}
{{- end }}

{{- range $section, $request := dict "resources" .resources.cpu "jobs" "100m" }}
{{- $limit := dig $section "cpuLimit" "" $.Values.AsMap }}
{{- if and $limit (lt (include "conclave.millicores" $limit | int) (include "conclave.millicores" $request | int)) }}
{{- fail (printf "%s.cpuLimit is %v, but must be at least the request of %v" $section $limit $request) }}
{{- end }}
{{- end }}

{{- if .resources.memory }}
{{- $least := add (mul 2 (include "conclave.mebibytes" .quota)) 256 }}
{{- if lt (include "conclave.mebibytes" .resources.memory | int64) $least }}
{{- fail (printf "resources.memory is %s, but a quota of %s needs at least %dMi. Lower quota instead, and the memory follows." .resources.memory .quota $least) }}
{{- end }}
{{- end }}

{{- /* Later, storage.size cannot change, and the claims may have been expanded. */}}
{{- if and $.Release.IsInstall .bootstrap.enabled (include "conclave.storageShortage" $) }}
{{- fail (print (include "conclave.storageShortage" $) " Raise storage.size, or lower quota. If the cluster runs already, expand its claims and set bootstrap.enabled=false instead.") }}
{{- end }}

{{- if and (.serviceAccount).annotations (not .serviceAccount.create) }}
{{- fail "serviceAccount.annotations is set, but has no effect without serviceAccount.create=true" }}
{{- end }}

{{- with .tls }}
{{- if and (not .enabled) (or .serverSecret .peerSecret .certManager.enabled .requireClientCertificates .allowPlaintext) }}
{{- fail "values under tls are set, but have no effect without tls.enabled=true" }}
{{- end }}
{{- if and .certManager.enabled (or .serverSecret .peerSecret) }}
{{- fail "set either tls.certManager.enabled, or tls.serverSecret and tls.peerSecret" }}
{{- end }}
{{- if and .enabled (not .certManager.enabled) (not (and .serverSecret .peerSecret)) }}
{{- fail "tls.enabled needs tls.certManager.enabled=true, or both tls.serverSecret and tls.peerSecret" }}
{{- end }}
{{- end }}

{{- if and .auth.enabled (not .auth.secret) }}
{{- fail "auth.enabled needs auth.secret, the name of a Secret with the password of root" }}
{{- end }}
{{- range $key := list "secret" "file" "users" "roles" "prune" }}
{{- if and (get $.Values.auth $key) (not $.Values.auth.enabled) }}
{{- fail (printf "auth.%s is set, but has no effect without auth.enabled=true" $key) }}
{{- end }}
{{- end }}
{{- $accounts := include "conclave.accounts" $ | fromJson }}
{{- if or (hasKey ($accounts.users | default dict) "root") (hasKey ($accounts.roles | default dict) "root") }}
{{- fail "auth.users and auth.roles must not list root, whose password is in auth.secret" }}
{{- end }}

{{- /* Issuers need no auth.enabled, so that the members can have them before authentication begins. */}}
{{- if and (.auth.kubernetes).audience (not .auth.kubernetes.enabled) }}
{{- fail "auth.kubernetes.audience is set, but has no effect without auth.kubernetes.enabled=true" }}
{{- end }}
{{- range $number, $issuer := .auth.issuers }}
{{- if eq .name "spiffe" }}
{{- fail (printf "auth.issuers[%d].name must not be spiffe, which begins the names of users with SPIFFE certificates" $number) }}
{{- else if not (or .keys (hasPrefix "https://" .url)) }}
{{- fail (printf "auth.issuers[%d].url must begin with https://, unless keys says where the issuer's keys are" $number) }}
{{- else if and (hasPrefix "/" (.keys | default "")) (not $.Values.extraVolumeMounts) }}
{{- fail (printf "auth.issuers[%d].keys names a file, which needs a volume from extraVolumes and extraVolumeMounts" $number) }}
{{- end }}
{{- end }}

{{- $from := include "conclave.restoreFrom" $ }}
{{- if and .backup.enabled (not (or .backup.url .backup.claim)) }}
{{- fail "backups need backup.url, such as s3://BUCKET/FOLDER, or backup.claim, the name of an existing PersistentVolumeClaim" }}
{{- end }}
{{- if and (or .restore.snapshot (hasPrefix "/" $from)) (not .backup.claim) }}
{{- fail "restore.snapshot and a path in restore.from need backup.claim. For object storage, set restore.from to a whole s3:// URL." }}
{{- end }}
{{- if and (or .backup.secret .backup.caSecret) (not (or .backup.url (hasPrefix "s3://" $from))) }}
{{- fail "backup.secret and backup.caSecret have no effect without backup.url, or a URL in restore.from" }}
{{- end }}
{{- if hasSuffix ".db" (.backup.url | default "") }}
{{- fail "backup.url must name a bucket or folder, such as s3://BUCKET/FOLDER: the chart names the files" }}
{{- end }}

{{- if and .restore.foreign (not $from) }}
{{- fail "restore.foreign has no effect without restore.from or backup.url" }}
{{- end }}

{{- $valueOf := dict "trusted-network" "trustedNetwork" "found-empty" "bootstrap.foundEmpty" "restore-foreign" "restore.foreign" "keep-founding" "restore.keepFounding" }}
{{- range $flag, $_ := .settings }}
{{- if eq $flag "quota-backend-bytes" }}
{{- fail "set quota instead of settings.quota-backend-bytes, so that the memory limit follows it" }}
{{- else if eq $flag "restore-from" }}
{{- fail "set restore.from instead of settings.restore-from, so that the members can reach the backups" }}
{{- else if eq $flag "auth-issuers" }}
{{- fail "set auth.issuers instead of settings.auth-issuers, so that the members get the issuers' files" }}
{{- else if eq $flag "restore-strict" }}
{{- fail "set restore.strict instead of settings.restore-strict, so that a change restarts no member" }}
{{- else if hasKey $valueOf $flag }}
{{- fail (printf "set %s instead of settings.%s" (get $valueOf $flag) $flag) }}
{{- else if regexMatch "^(name|data-dir|members|join|rejoin|has-run-file|force-new-cluster|initial-cluster|peer-tls|(peer-)?(cert|key|trusted-ca)-file|listen-(client|peer|metrics)-urls|.*advertise-.*)$" $flag }}
{{- fail (printf "settings.%s is not allowed: the chart manages the members' names, addresses, certificates and membership" $flag) }}
{{- end }}
{{- end }}

{{- range $flag := list "config-file" "snapshot-dir" }}
{{- $location := get $.Values.settings $flag }}
{{- if and $location (not (hasPrefix "s3://" (toString $location))) (not $.Values.extraVolumeMounts) }}
{{- fail (printf "settings.%s needs a volume of its own, from extraVolumes and extraVolumeMounts" $flag) }}
{{- end }}
{{- end }}

{{- if and (eq (get .settings "client-cert-auth" | toString) "true") (not .tls.requireClientCertificates) }}
{{- fail "settings.client-cert-auth needs tls.requireClientCertificates=true, or a certificate of any public CA could name a user" }}
{{- end }}

{{- range $path, $labels := dict "podLabels" .podLabels "jobs.podLabels" ((.jobs).podLabels | default dict) }}
{{- range $label := list "name" "part-of" "component" }}
{{- if hasKey $labels (print "app.kubernetes.io/" $label) }}
{{- fail (printf "%s must not have app.kubernetes.io/%s, by which the chart selects its pods" $path $label) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* A network policy does not count, since not every network enforces it. */}}
{{- $dangers := list }}
{{- $trustsClients := has .trustedNetwork (list "clients" "all") }}
{{- $trustsPeers := has .trustedNetwork (list "peers" "all") }}
{{- if not (or $trustsClients (include "conclave.protectsClients" $)) }}
{{- $dangers = append $dangers "without auth.enabled, any pod that reaches the client port can read and delete all data" }}
{{- $trustsClients = true }}
{{- end }}
{{- if not (or $trustsPeers (and .tls.enabled (not .tls.allowPlaintext))) }}
{{- $dangers = append $dangers (print (ternary "with tls.allowPlaintext" "without tls.enabled" .tls.enabled) ", any pod that reaches the peer port can pose as a member") }}
{{- $trustsPeers = true }}
{{- end }}
{{- with $dangers }}
{{- fail (printf "%s. If every pod on the network may do so, add --set trustedNetwork=%s" (join ", and " .) (ternary (ternary "all" "clients" $trustsPeers) "peers" $trustsClients)) }}
{{- end }}

{{- end }}
