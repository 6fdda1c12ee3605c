package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	typedcorev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/cache"
	recording "k8s.io/client-go/tools/record"
	"k8s.io/client-go/tools/reference"
	statusutil "k8s.io/kubernetes/pkg/util/pod"
)

// stepTakes is the time between two steps of a pod.
const stepTakes = time.Second

// kubelets makes the calls for pods that the kubelets of all nodes would make, and kwok does not.
// The comments name the functions in Kubernetes' pkg/kubelet that cause them. The images are on the
// nodes already, and no probe fails.
type kubelets struct {
	ctx    context.Context
	fail   context.CancelCauseFunc
	client kubernetes.Interface
	events recording.EventBroadcaster
	ready  atomic.Int64 // pods that have become so
}

func (k *kubelets) start() {
	k.events = recording.NewBroadcaster(recording.WithContext(k.ctx))
	k.events.StartRecordingToSink(&typedcorev1.EventSinkImpl{Interface: k.client.CoreV1().Events("")})
	factory := informers.NewSharedInformerFactory(k.client, 0)
	_, err := factory.Core().V1().Pods().Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		UpdateFunc: func(older, newer any) {
			before, pod := older.(*corev1.Pod), newer.(*corev1.Pod)
			if before.Spec.NodeName == "" && pod.Spec.NodeName != "" {
				go k.startPod(pod)
			} else if before.DeletionTimestamp == nil && pod.DeletionTimestamp != nil {
				go k.endPod(pod)
			}
		},
	})
	if err != nil {
		k.fail(err)
	}
	factory.Start(k.ctx.Done())
}

func (k *kubelets) startPod(pod *corev1.Pod) {
	// SyncPod, before the sandbox is there.
	k.sync(pod, func(status *corev1.PodStatus) { admit(pod, status) })
	// OnPodSandboxReady.
	k.sync(pod, func(status *corev1.PodStatus) { setConditions(status, true, corev1.PodReadyToStartContainers) })
	for _, container := range pod.Spec.Containers {
		k.event(pod, container, "Pulled", fmt.Sprintf(
			"Container image %q already present on machine and can be accessed by the pod", container.Image))
		k.event(pod, container, "Created", "Container created")
		k.event(pod, container, "Started", "Container started")
	}
	// SyncPod, when the containers run.
	k.sync(pod, runContainers)
	// SetContainerReadiness. All probes succeed at the same moment.
	k.sync(pod, func(status *corev1.PodStatus) { setReady(status, true) })
	k.ready.Add(1)
}

func (k *kubelets) endPod(pod *corev1.Pod) {
	// SyncTerminatingPod sets the status before and after it stops the containers.
	k.sync(pod, func(*corev1.PodStatus) {})
	for _, container := range pod.Spec.Containers {
		k.event(pod, container, "Killing", "Stopping container "+container.Name)
	}
	k.sync(pod, stopContainers)
	// SyncTerminatedPod sets it again, and TerminatePod follows. The status manager sees both at once.
	k.sync(pod, func(*corev1.PodStatus) {})
	options := metav1.DeleteOptions{
		GracePeriodSeconds: new(int64), Preconditions: metav1.NewUIDPreconditions(string(pod.UID)),
	}
	if err := k.client.CoreV1().Pods(pod.Namespace).Delete(k.ctx, pod.Name, options); err != nil {
		k.fail(err)
	}
}

// sync is syncPod of the status manager: a get, and a patch if the status has changed.
func (k *kubelets) sync(pod *corev1.Pod, change func(*corev1.PodStatus)) {
	found, err := k.client.CoreV1().Pods(pod.Namespace).Get(k.ctx, pod.Name, metav1.GetOptions{})
	if err == nil {
		status := found.Status.DeepCopy()
		change(status)
		_, _, _, err = statusutil.PatchPodStatus(
			k.ctx, k.client, pod.Namespace, pod.Name, pod.UID, found.Status, *status)
	}
	if err != nil {
		k.fail(err)
	}
	pause(k.ctx, stepTakes)
}

func (k *kubelets) event(pod *corev1.Pod, container corev1.Container, reason, message string) {
	about, err := reference.GetPartialReference(scheme.Scheme, pod, "spec.containers{"+container.Name+"}")
	if err != nil {
		k.fail(err)
		return
	}
	source := corev1.EventSource{Component: "kubelet", Host: pod.Spec.NodeName}
	k.events.NewRecorder(scheme.Scheme, source).Event(about, corev1.EventTypeNormal, reason, message)
}

func setConditions(status *corev1.PodStatus, holds bool, kinds ...corev1.PodConditionType) {
	for _, kind := range kinds {
		condition := corev1.PodCondition{
			Type: kind, Status: corev1.ConditionTrue, LastTransitionTime: metav1.Now(), ObservedGeneration: 1,
		}
		if !holds {
			condition.Status = corev1.ConditionFalse
		}
		isOld := func(old corev1.PodCondition) bool { return old.Type == kind }
		status.Conditions = append(slices.DeleteFunc(status.Conditions, isOld), condition)
	}
}

func setReady(status *corev1.PodStatus, isReady bool) {
	setConditions(status, isReady, corev1.PodReady, corev1.ContainersReady)
	for i := range status.ContainerStatuses {
		status.ContainerStatuses[i].Ready = isReady
	}
}

func admit(pod *corev1.Pod, status *corev1.PodStatus) {
	node := sha256.Sum256([]byte(pod.Spec.NodeName))
	status.HostIP = fmt.Sprintf("10.%d.%d.%d", node[0]%4, node[1], node[2])
	status.HostIPs = []corev1.HostIP{{IP: status.HostIP}}
	status.StartTime, status.ObservedGeneration = new(metav1.Now()), 1
	for _, container := range pod.Spec.Containers {
		of := corev1.ContainerStatus{Name: container.Name, Image: container.Image, Started: new(false)}
		of.State.Waiting = &corev1.ContainerStateWaiting{Reason: "ContainerCreating"}
		for _, mount := range container.VolumeMounts {
			of.VolumeMounts = append(of.VolumeMounts, corev1.VolumeMountStatus{
				Name: mount.Name, MountPath: mount.MountPath, ReadOnly: true,
				RecursiveReadOnly: new(corev1.RecursiveReadOnlyDisabled),
			})
		}
		of.AllocatedResources, of.Resources = container.Resources.Requests, &container.Resources
		status.ContainerStatuses = append(status.ContainerStatuses, of)
	}
	setConditions(status, false, corev1.PodReadyToStartContainers)
	setConditions(status, true, corev1.PodInitialized)
	setReady(status, false)
}

func runContainers(status *corev1.PodStatus) {
	status.Phase = corev1.PodRunning
	status.PodIP = fmt.Sprintf("10.%d.%d.%d", 64+rand.IntN(64), rand.IntN(256), 1+rand.IntN(254))
	status.PodIPs = []corev1.PodIP{{IP: status.PodIP}}
	for i := range status.ContainerStatuses {
		of := &status.ContainerStatuses[i]
		of.State = corev1.ContainerState{Running: &corev1.ContainerStateRunning{StartedAt: metav1.Now()}}
		of.Started = new(true)
		of.ImageID = fmt.Sprintf("%s@sha256:%x", of.Image, sha256.Sum256([]byte(of.Image)))
		of.ContainerID = fmt.Sprintf("containerd://%x", sha256.Sum256(fmt.Append(nil, rand.Uint64())))
		of.User = &corev1.ContainerUser{Linux: &corev1.LinuxContainerUser{SupplementalGroups: []int64{0}}}
	}
}

func stopContainers(status *corev1.PodStatus) {
	status.Phase, status.ObservedGeneration = corev1.PodSucceeded, 2
	setConditions(status, false, corev1.PodReadyToStartContainers)
	setReady(status, false)
	for i := range status.ContainerStatuses {
		of := &status.ContainerStatuses[i]
		of.State = corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{
			Reason: "Completed", ContainerID: of.ContainerID,
			StartedAt: of.State.Running.StartedAt, FinishedAt: metav1.Now(),
		}}
		of.Started = new(false)
	}
}
