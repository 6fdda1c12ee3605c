# Continuous backup as a static pod of a kubeadm node. Adapt the image, the endpoints and the archive,
# and copy this file to /etc/kubernetes/manifests. See docs/backup.md.
apiVersion: v1
kind: Pod
metadata:
  name: ringbolt-backup
  namespace: kube-system
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  containers:
    - name: backup
      image: registry.example/ringbolt:0.2.0
      command:
        - ringbolt
        - backup
        - run
        - --endpoints=https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379
        - --cacert=/etc/kubernetes/pki/etcd/ca.crt
        - --cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt
        - --key=/etc/kubernetes/pki/etcd/healthcheck-client.key
        # Mount another machine's disk there. Or name s3://BUCKET/PREFIX: see the variable below.
        - --archive=/backup/archive
        - --key-file=/etc/ringbolt/backup.key
        - --keep=7d
        - --scratch-dir=/scratch
        - --listen-metrics=127.0.0.1:2382
      env:
        # For S3, put its keys into this file on the node. Whoever can read pods sees a variable.
        - { name: AWS_SHARED_CREDENTIALS_FILE, value: /etc/ringbolt/s3-credentials }
      resources:
        requests: { cpu: 100m, memory: 256Mi }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        seccompProfile: { type: RuntimeDefault }
      volumeMounts:
        - { name: certificates, mountPath: /etc/kubernetes/pki/etcd, readOnly: true }
        - { name: key, mountPath: /etc/ringbolt, readOnly: true }
        - { name: backup, mountPath: /backup }
        - { name: scratch, mountPath: /scratch }
  volumes:
    - { name: certificates, hostPath: { path: /etc/kubernetes/pki/etcd, type: Directory } }
    - { name: key, hostPath: { path: /etc/ringbolt, type: Directory } }
    - { name: backup, hostPath: { path: /backup, type: Directory } }
    - { name: scratch, emptyDir: {} }
