{{- define "flotilla.labels" -}}
{ app.kubernetes.io/name: flotilla, app.kubernetes.io/instance: {{ quote .Release.Name }} }
{{- end }}
