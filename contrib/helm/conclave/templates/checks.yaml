{{- /* Rules that involve several values. values.schema.json checks each value alone. */}}
{{- with .Values }}

{{- if and .bootstrap.enabled (ne (int .replicas) (int .bootstrap.members)) }}
{{- fail (printf "replicas is %d, but bootstrap.members is %d. To scale a running cluster, set bootstrap.enabled=false. To install a new one, give both the same value." (int .replicas) (int .bootstrap.members)) }}
{{- end }}

{{- if .resources.memory }}
{{- $least := add (mul 2 (include "conclave.mebibytes" .quota)) 256 }}
{{- if lt (include "conclave.mebibytes" .resources.memory | int64) $least }}
{{- fail (printf "resources.memory is %s, but a quota of %s needs at least %dMi. Lower quota instead, and the memory follows." .resources.memory .quota $least) }}
{{- end }}
{{- end }}

{{- /* Later, storage.size cannot change, and the claims may have been expanded. */}}
{{- if and .bootstrap.enabled (include "conclave.storageShortage" $) }}
{{- fail (print (include "conclave.storageShortage" $) " Raise storage.size, or lower quota.") }}
{{- end }}

{{- if and (or .auth.enabled .backup.claim) (regexMatch `^v?0\.(0\.\d+|1\.[0-3])($|\D)` .image.tag) }}
{{- fail (printf "image.tag is %s, but the jobs for auth.enabled and backup.claim need 0.1.4 or later" .image.tag) }}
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
{{- if and .auth.secret (not .auth.enabled) }}
{{- fail "auth.secret is set, but has no effect without auth.enabled=true" }}
{{- end }}

{{- if and (or .backup.enabled .restore.snapshot) (not .backup.claim) }}
{{- fail "backups and restores need backup.claim, the name of an existing PersistentVolumeClaim" }}
{{- end }}
{{- if and .restore.snapshot .bootstrap.enabled }}
{{- fail "restore.snapshot needs bootstrap.enabled=false, so that the other members join the restored one" }}
{{- end }}

{{- range $flag, $_ := .settings }}
{{- if eq $flag "quota-backend-bytes" }}
{{- fail "set quota instead of settings.quota-backend-bytes, so that the memory limit follows it" }}
{{- else if regexMatch "^(name|data-dir|join|force-new-cluster|initial-cluster|peer-tls|(peer-)?(cert|key|trusted-ca)-file|listen-(client|peer|metrics)-urls|.*advertise-.*)$" $flag }}
{{- fail (printf "settings.%s is not allowed: the chart manages the members' names, addresses, certificates and membership" $flag) }}
{{- end }}
{{- end }}

{{- range $flag := list "config-file" "snapshot-dir" }}
{{- if and (get $.Values.settings $flag) (not $.Values.extraVolumeMounts) }}
{{- fail (printf "settings.%s needs a volume of its own, from extraVolumes and extraVolumeMounts" $flag) }}
{{- end }}
{{- end }}

{{- if and (eq (get .settings "client-cert-auth" | toString) "true") (not .tls.requireClientCertificates) }}
{{- fail "settings.client-cert-auth needs tls.requireClientCertificates=true, or a certificate of any public CA could name a user" }}
{{- end }}

{{- range $label := list "name" "part-of" "component" }}
{{- if hasKey $.Values.podLabels (print "app.kubernetes.io/" $label) }}
{{- fail (printf "podLabels must not have app.kubernetes.io/%s, by which the chart selects its pods" $label) }}
{{- end }}
{{- end }}

{{- end }}
