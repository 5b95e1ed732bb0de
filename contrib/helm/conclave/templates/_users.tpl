{{/*
When Helm reuses values, it merges maps but replaces strings. A user who is deleted from a file of values
thus comes back, and keeps access. So auth.file takes that whole file as one string.
*/}}

{{/* The roles, users and prune that are in force, as JSON. */}}
{{- define "conclave.accounts" -}}
{{- $accounts := pick .Values.auth "roles" "users" "prune" }}
{{- with .Values.auth.file }}
{{- if or $accounts.roles $accounts.users }}
{{- fail "auth.file cannot be combined with auth.users or auth.roles, which an earlier command may have set. List them all in the file, and add --set auth.users=null,auth.roles=null once, with --reset-then-reuse-values." }}
{{- end }}
{{- $file := fromYaml . }}
{{- with $file.Error }}
{{- fail (print "auth.file needs the text of a YAML file, as from --set-file: " .) }}
{{- end }}
{{- include "conclave.checkAuthFile" $file }}
{{- range $key, $value := $file.auth }}
{{- $_ := set $accounts $key $value }}
{{- end }}
{{- end }}
{{- toJson $accounts }}
{{- end }}

{{/* The schema cannot look into a string. `conclave auth apply` checks the grants before it changes anything. */}}
{{- define "conclave.checkAuthFile" -}}
{{- include "conclave.checkKinds" (list "its top level" . (dict "auth" "map")) }}
{{- include "conclave.checkKinds" (list "auth" .auth (dict "roles" "map" "users" "map" "prune" "bool")) }}
{{- range $name, $user := .auth.users }}
{{- include "conclave.checkKinds" (list (print "auth.users." $name) ($user | default dict) (dict "roles" "slice" "secret" "string" "secretKey" "string")) }}
{{- end }}
{{- end }}

{{/* Takes the name of a map in auth.file, the map, and the kind of each key that it may have. */}}
{{- define "conclave.checkKinds" -}}
{{- $name := first . }}
{{- $kinds := last . }}
{{- if not (kindIs "map" (index . 1)) }}
{{- fail (printf "auth.file: %s must be a map" $name) }}
{{- end }}
{{- range $key, $value := index . 1 }}
{{- if not (hasKey $kinds $key) }}
{{- fail (printf "auth.file: %s has the key %s, but may have only %s" $name $key (keys $kinds | sortAlpha | join ", ")) }}
{{- else if not (has (kindOf $value) (list "invalid" (get $kinds $key))) }}
{{- fail (printf "auth.file: in %s, %s must be a %s" $name $key (get $kinds $key | replace "slice" "list")) }}
{{- end }}
{{- end }}
{{- end }}
