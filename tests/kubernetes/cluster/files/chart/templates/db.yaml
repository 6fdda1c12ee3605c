# A database whose password is new with each installation.
apiVersion: v1
kind: Secret
metadata: { name: db }
stringData: { password: "{{ randAlphaNum 16 }}" }
---
apiVersion: v1
kind: Service
metadata: { name: db }
spec:
  clusterIP: 10.96.0.81
  selector: { app: db }
  ports: [{ port: 80, targetPort: 8080 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  replicas: 2
  serviceName: db
  selector: { matchLabels: { app: db } }
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Delete }
  template:
    metadata: { labels: { app: db } }
    spec:
      containers:
        - name: db
          image: registry.test/web:1
          # Time for the operator to keep the volumes.
          lifecycle: { preStop: { sleep: { seconds: 20 } } }
          env: [{ name: PASSWORD, valueFrom: { secretKeyRef: { name: db, key: password } } }]
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        storageClassName: ""
        resources: { requests: { storage: 1Gi } }
