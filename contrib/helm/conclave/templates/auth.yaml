{{- /* Takes what conclave.jobPod takes, a `suffix` for the name, and a `weight` for the order. */}}
{{- define "conclave.authJob" -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "conclave.metadata" (list .root .suffix) | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: {{ quote .weight }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  # The command waits for a majority forever. Helm gives up after 5 minutes, while the pod and its log still exist.
  activeDeadlineSeconds: 600
  # A Job is immutable, so it must also go away where nothing runs it as a hook.
  ttlSecondsAfterFinished: 600
  template:
    {{- include "conclave.jobPod" . | nindent 4 }}
{{- end }}

{{- /* Takes the name of the ConfigMap, and the variables with the passwords. */}}
{{- define "conclave.usersAccess" -}}
env: {{ toJson (last .) }}
volumeMounts:
  - name: users
    mountPath: /etc/conclave/users
volumes:
  - name: users
    configMap:
      name: {{ first . }}
{{- end }}

{{- $auth := include "conclave.accounts" . | fromJson }}
{{- /* If a hook failed during a restore, Helm would not know that it had added the init container. */}}
{{- if and .Values.auth.enabled (not .Values.restore.snapshot) }}
{{- $cluster := include "conclave.clusterAccess" (dict "root" .) }}
# Enables authentication on a cluster that was founded without it. Otherwise it checks the password.
{{ include "conclave.authJob" (dict "root" . "suffix" "-auth" "weight" 0 "args" (list "auth" "enable" "--create-root") "needs" (list $cluster)) }}

{{- if or $auth.users $auth.roles $auth.prune }}
{{- /* An entry that is null is left out. */}}
{{- $roles := dict }}
{{- range $name, $grants := $auth.roles }}
{{- if not (kindIs "invalid" $grants) }}
{{- $_ := set $roles $name $grants }}
{{- end }}
{{- end }}
{{- $users := dict }}
{{- $passwords := list }}
{{- range $name, $user := $auth.users }}
{{- if not (kindIs "invalid" $user) }}
{{- range $user.roles }}
{{- if not (or (eq . "root") (hasKey $roles .)) }}
{{- fail (printf "auth.users.%s has the role %s, which auth.roles does not list" $name .) }}
{{- end }}
{{- end }}
{{- $entry := pick $user "roles" }}
{{- with $user.secret }}
{{- $variable := printf "PASSWORD_%d" (len $passwords) }}
{{- $source := dict "secretKeyRef" (dict "name" . "key" ($user.secretKey | default "password")) }}
{{- $passwords = append $passwords (dict "name" $variable "valueFrom" $source) }}
{{- $_ := set $entry "password-env" $variable }}
{{- end }}
{{- $_ := set $users $name $entry }}
{{- end }}
{{- end }}
{{- $args := list "auth" "apply" "/etc/conclave/users/users.yaml" }}
{{- if $auth.prune }}
{{- $args = append $args "--prune" }}
{{- else if not (regexMatch `^v?0\.1\.7(\D|$)` .Values.image.tag) }}
{{- /* 0.1.7 keeps them without this flag, which it lacks. */}}
{{- $args = append $args "--keep-others" }}
{{- end }}
{{- $file := include "conclave.usersAccess" (list (print (include "conclave.name" .) "-users") $passwords) }}
---
# Not a hook, since Argo CD starts no sync for a change of hooks alone.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "conclave.metadata" (list . "-users") | nindent 2 }}
data:
  users.yaml: |
    {{- dict "roles" $roles "users" $users | toYaml | nindent 4 }}
---
{{ include "conclave.authJob" (dict "root" . "suffix" "-users" "weight" 1 "args" $args "needs" (list $cluster $file)) }}
{{- end }}
{{- end }}
