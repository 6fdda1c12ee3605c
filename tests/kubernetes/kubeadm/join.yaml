# What kubeadm is told on the second and third node. It finds the cluster by a file, because a token
# needs a signature of kube-controller-manager.
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
controlPlane:
  localAPIEndpoint:
    advertiseAddress: ADDRESS
  certificateKey: "0000000000000000000000000000000000000000000000000000000000000000"
discovery:
  file:
    kubeConfigPath: /etc/kubernetes/super-admin.conf
patches:
  directory: PATCHES
