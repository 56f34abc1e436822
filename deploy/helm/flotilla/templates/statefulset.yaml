{{- $founders := min 3 .Values.replicas | int }}
{{- $secret := .Values.secret | default .Release.Name }}
{{- $seeds := list }}
{{- range until $founders }}
{{- $seeds = append $seeds (printf "%s-%d.$(DOMAIN):9740" $.Release.Name .) }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "flotilla.labels" . }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  # No node is ready alone, so all start together. Updates still go pod by pod.
  podManagementPolicy: Parallel
  # Lets cached addresses of a replaced pod expire before the next pod stops.
  minReadySeconds: 30
  selector:
    matchLabels: {{ include "flotilla.labels" . }}
  template:
    metadata:
      labels: {{ include "flotilla.labels" . }}
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "9640", prometheus.io/path: /metrics }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A minute for preStop, and half a minute for the node.
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- if .Values.antiAffinity }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "flotilla.labels" . }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "flotilla.labels" . }}
      containers:
        - name: flotilla
          image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
          command: [sh, -c, 'exec flotilla server --node-id $((${POD##*-} + 1)) "$@"', sh]
          args:
            - --data=/var/lib/flotilla
            - --kafka=0.0.0.0:9092
            - --amqp=0.0.0.0:5672
            - --admin=0.0.0.0:9640
            - --peer=0.0.0.0:9740
            - --insecure
            - --seeds={{ join "," $seeds }}
            - --bootstrap-expect={{ $founders }}
            - --log-format=json
            - --set=cluster.three_replicas_for_two=true
            - --set=advertise.kafka=$(POD).$(DOMAIN):9092
            - --set=advertise.amqp=$(POD).$(DOMAIN):5672
            - --set=advertise.admin=$(POD).$(DOMAIN):9640
            - --set=advertise.peer=$(POD).$(DOMAIN):9740
            {{- range $key, $value := .Values.settings }}
            {{- /* Without toJson, a million is written as 1e+06. */}}
            - {{ printf "--set=%s=%s" $key (kindIs "float64" $value | ternary (toJson $value) (join "," $value)) | quote }}
            {{- end }}
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: DOMAIN
              value: {{ .Release.Name }}-nodes.$(NAMESPACE).svc.{{ .Values.clusterDomain }}
            - name: FLOTILLA__CLUSTER__SECRET
              valueFrom: { secretKeyRef: { name: {{ $secret }}, key: cluster.secret } }
            - name: FLOTILLA__AMQP__USERS
              valueFrom: { secretKeyRef: { name: {{ $secret }}, key: amqp.users, optional: true } }
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: amqp, containerPort: 5672 }
            - { name: admin, containerPort: 9640 }
            - { name: peer, containerPort: 9740 }
          # /livez answers once the store is open. /readyz needs a majority, so it must never restart a pod.
          startupProbe: { httpGet: { path: /livez, port: admin }, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 900 }
          livenessProbe: { httpGet: { path: /livez, port: admin }, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }
          readinessProbe: { httpGet: { path: /readyz, port: admin }, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 3 }
          {{- if eq $founders 3 }}
          # Waits until every partition can spare this node. SIGTERM then drains it; unlike `node drain`, that ends with the process.
          lifecycle:
            preStop:
              exec:
                command: [timeout, "60", sh, -c, 'until flotilla cluster can-stop $((${POD##*-} + 1)); do sleep 1; done']
          {{- end }}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/flotilla }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.size }} } }
