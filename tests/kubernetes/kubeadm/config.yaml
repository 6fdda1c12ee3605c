# What the trial's kubeadm is told. The address is one of those that are reserved for documentation.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint:
  advertiseAddress: 192.0.2.10
nodeRegistration:
  name: node1
certificateKey: "0000000000000000000000000000000000000000000000000000000000000000"
patches:
  directory: PATCHES
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: VERSION
controlPlaneEndpoint: 192.0.2.10:6443
