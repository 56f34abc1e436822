# Clients start here, at any ready node.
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
