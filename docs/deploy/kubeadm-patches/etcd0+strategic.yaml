# Replaces etcd by Ringbolt in the static pod of kubeadm. The arguments do not change.
apiVersion: v1
kind: Pod
metadata:
  name: etcd
  namespace: kube-system
spec:
  containers:
    - name: etcd
      image: registry.example/ringbolt:0.2.0
      # A member that copies a store is not ready until it has ended. This gives it an hour, where
      # kubeadm gives four minutes.
      startupProbe:
        failureThreshold: 360
      securityContext:
        # The memory of io_urings is locked. Without this the node's limit for root applies to all
        # of root's processes together, and a node with many cores may get by with too few of them.
        capabilities:
          add: ["IPC_LOCK"]
        # Relative to /var/lib/kubelet/seccomp on the node.
        seccompProfile:
          type: Localhost
          localhostProfile: profiles/ringbolt.json
