package main

import (
	"fmt"
	"math/rand/v2"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// The objects of the census. They are our assumption of what people run: services of one or two
// containers, whose pods take about 8 KB in the store.

var words = strings.Fields(`account address audit auth backend basket billing broker bucket cache
	catalog checkout client config cookie database delivery endpoint export feature gateway index
	invoice ledger limit locale mailer metrics notify order payment policy pool price profile queue
	quota ranking region replica report retry review schema search session shipping signing socket
	storage stream tenant timeout token topic tracing upload vault webhook worker`)

// namer makes up names and settings.
type namer struct{ *rand.Rand }

func (n namer) words(count int, between string) string {
	chosen := make([]string, count)
	for i := range chosen {
		chosen[i] = words[n.IntN(len(words))]
	}
	return strings.Join(chosen, between)
}

func (n namer) hex(digits int) string {
	text := make([]byte, digits)
	for i := range text {
		text[i] = "0123456789abcdef"[n.IntN(16)]
	}
	return string(text)
}

func (n namer) version() string { return fmt.Sprintf("v%d.%d.%d", n.IntN(4), n.IntN(30), n.IntN(10)) }

func (n namer) setting() string {
	switch n.IntN(5) {
	case 0:
		return fmt.Sprintf("https://%s.svc.cluster.local:%d", n.words(2, "."), 8000+n.IntN(1000))
	case 1:
		return fmt.Sprint(n.IntN(60_000))
	case 2:
		return fmt.Sprint(n.IntN(2) == 0)
	default:
		return n.words(1+n.IntN(3), "-")
	}
}

func newWorkload(number int, namespace string, replicas int32) (*appsv1.Deployment, *corev1.Service) {
	n := namer{rand.New(rand.NewPCG(1, uint64(number)))}
	name := fmt.Sprintf("%s-%d", n.words(2, "-"), number)
	selector := map[string]string{"app.kubernetes.io/name": name}
	meta := metav1.ObjectMeta{Namespace: namespace, Name: name, Labels: map[string]string{
		"app.kubernetes.io/name":       name,
		"app.kubernetes.io/part-of":    n.words(1, ""),
		"app.kubernetes.io/version":    n.version(),
		"app.kubernetes.io/managed-by": "Helm",
	}}
	pod := corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{
		Labels:      meta.Labels,
		Annotations: map[string]string{"checksum/config": n.hex(64), "prometheus.io/scrape": "true"},
	}}
	for i := range 1 + n.IntN(3) {
		volume := corev1.Volume{Name: fmt.Sprintf("%s-%d", n.words(1, ""), i)}
		volume.ConfigMap = &corev1.ConfigMapVolumeSource{}
		volume.ConfigMap.Name = name + "-" + volume.Name
		pod.Spec.Volumes = append(pod.Spec.Volumes, volume)
	}
	for i := range 1 + n.IntN(2) {
		pod.Spec.Containers = append(pod.Spec.Containers, n.container(i, pod.Spec.Volumes))
	}
	deployment := &appsv1.Deployment{ObjectMeta: meta, Spec: appsv1.DeploymentSpec{
		Replicas: &replicas, Selector: &metav1.LabelSelector{MatchLabels: selector}, Template: pod,
	}}
	return deployment, &corev1.Service{ObjectMeta: meta, Spec: corev1.ServiceSpec{
		Selector: selector,
		Ports:    []corev1.ServicePort{{Name: "http", Port: 80, TargetPort: intstr.FromInt32(8080)}},
	}}
}

func (n namer) container(number int, volumes []corev1.Volume) corev1.Container {
	port := int32(8080 + number)
	probe := &corev1.Probe{ProbeHandler: corev1.ProbeHandler{
		HTTPGet: &corev1.HTTPGetAction{Path: "/healthz", Port: intstr.FromInt32(port)},
	}}
	resources := corev1.ResourceList{
		corev1.ResourceCPU:    resource.MustParse(fmt.Sprintf("%dm", 50*(1+n.IntN(10)))),
		corev1.ResourceMemory: resource.MustParse(fmt.Sprintf("%dMi", 128*(1+n.IntN(8)))),
	}
	container := corev1.Container{
		Name:            fmt.Sprintf("%s-%d", n.words(1, ""), number),
		Image:           fmt.Sprintf("registry.example/%s:%s", n.words(2, "/"), n.version()),
		Args:            []string{"--" + n.words(2, "-") + "=" + n.setting()},
		Ports:           []corev1.ContainerPort{{ContainerPort: port}},
		LivenessProbe:   probe,
		ReadinessProbe:  probe,
		Resources:       corev1.ResourceRequirements{Requests: resources, Limits: resources},
		SecurityContext: &corev1.SecurityContext{AllowPrivilegeEscalation: new(false)},
	}
	for i := range 5 + n.IntN(16) {
		name := fmt.Sprintf("%s_%d", strings.ToUpper(n.words(2, "_")), i)
		container.Env = append(container.Env, corev1.EnvVar{Name: name, Value: n.setting()})
	}
	for _, volume := range volumes {
		mount := corev1.VolumeMount{Name: volume.Name, MountPath: "/etc/" + volume.Name, ReadOnly: true}
		container.VolumeMounts = append(container.VolumeMounts, mount)
	}
	return container
}

// newNode is a node as a kubelet in a cloud registers it. It has 30 of the cluster's 100 images.
func newNode(number int) *corev1.Node {
	n := namer{rand.New(rand.NewPCG(2, uint64(number)))}
	name := fmt.Sprintf("ip-10-%d-%d-%d.region-1.compute.internal", n.IntN(4), n.IntN(256), number)
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}}
	node.Labels = map[string]string{
		corev1.LabelHostname: name, corev1.LabelOSStable: "linux", corev1.LabelArchStable: "amd64",
		corev1.LabelTopologyRegion: "region-1", corev1.LabelInstanceTypeStable: "general-16",
		corev1.LabelTopologyZone: fmt.Sprintf("region-1%c", 'a'+n.IntN(3)),
	}
	node.Annotations = map[string]string{
		"volumes.kubernetes.io/controller-managed-attach-detach": "true",
		"csi.volume.kubernetes.io/nodeid":                        fmt.Sprintf(`{"disk.csi.example":"i-%s"}`, n.hex(17)),
	}
	node.Spec.ProviderID = "cloud:///region-1/i-" + n.hex(17)
	node.Status.Capacity = corev1.ResourceList{
		corev1.ResourceCPU:    resource.MustParse("64"),
		corev1.ResourceMemory: resource.MustParse("256Gi"),
		corev1.ResourcePods:   resource.MustParse("110"),
	}
	node.Status.Allocatable = node.Status.Capacity
	node.Status.NodeInfo = corev1.NodeSystemInfo{MachineID: n.hex(32), SystemUUID: n.hex(32), BootID: n.hex(32)}
	for _, image := range n.Perm(100)[:30] {
		of := namer{rand.New(rand.NewPCG(3, uint64(image)))}
		repository := "registry.example/" + of.words(2, "/")
		node.Status.Images = append(node.Status.Images, corev1.ContainerImage{
			Names:     []string{repository + "@sha256:" + of.hex(64), repository + ":" + of.version()},
			SizeBytes: of.Int64N(1 << 30),
		})
	}
	return node
}
