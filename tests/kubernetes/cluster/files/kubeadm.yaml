# The test appends the version of Kubernetes, and for Ringbolt the manual's InitConfiguration.
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
failCgroupV1: false
failSwapOn: false
# The disk is that of the machine, and no image can be pulled again.
imageGCHighThresholdPercent: 100
evictionHard: { nodefs.available: 0%, nodefs.inodesFree: 0%, imagefs.available: 0% }
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
# The size of that table is a setting of the whole machine.
conntrack: { maxPerCore: 0 }
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
controlPlaneEndpoint: 127.0.0.1:8443
imageRepository: registry.test
networking: { podSubnet: 10.244.0.0/16 }
dns: { disabled: true }
