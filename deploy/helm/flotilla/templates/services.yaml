# The address for clients. It leads to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "flotilla.labels" . }}
spec:
  selector: {{ include "flotilla.labels" . }}
  ports:
    - { name: kafka, port: 9092 }
    - { name: amqp, port: 5672 }
    - { name: admin, port: 9640 }
    {{- range $listener, $port := include "flotilla.optionalPorts" . | fromJson }}
    - { name: {{ $listener }}, port: {{ $port }} }
    {{- end }}
---
# A name for each pod. Nodes must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{ include "flotilla.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "flotilla.labels" . }}
  ports:
    - { name: kafka, port: 9092 }
    - { name: peer, port: 9740 }
{{- $external := include "flotilla.external" . | fromJson }}
{{- range $ordinal, $address := $external.addresses }}
{{- $pod := printf "%s-%d" $.Release.Name $ordinal }}
{{- $host := splitList ":" $address | first }}
{{- $port := splitList ":" $address | last }}
---
# External Kafka clients reach one pod here. The cluster's metadata selects the pod, so readiness is ignored.
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-external
  labels: {{ include "flotilla.labels" $ }}
  {{- with $.Values.external.annotations }}
  annotations:
    {{- range $key, $value := . }}
    {{ quote $key }}: {{ kindIs "string" $value | ternary $value (toJson $value) | replace "{ordinal}" (toString $ordinal) | replace "{host}" $host | quote }}
    {{- end }}
  {{- end }}
spec:
  type: {{ $external.type }}
  publishNotReadyAddresses: true
  {{- with $.Values.external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: { statefulset.kubernetes.io/pod-name: {{ $pod }} }
  ports:
    - { name: kafka, port: {{ $port }}, targetPort: kafka-external{{ if eq $external.type "NodePort" }}, nodePort: {{ $port }}{{ end }} }
{{- end }}
