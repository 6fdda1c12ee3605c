package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
)

// renewEvery is how often a kubelet renews the lease of its node.
const renewEvery = 10 * time.Second

// hollow plays the scheduler and the kubelets. The first failed call ends the measurement.
type hollow struct {
	fleet
	ctx            context.Context
	fail           context.CancelCauseFunc
	client         kubernetes.Interface
	started, ended atomic.Int64 // pods
}

func (h *hollow) check(err error) bool {
	if err != nil {
		h.fail(err)
	}
	return err == nil
}

func hollowName(node int) string { return fmt.Sprintf("hollow-%04d", node) }

// paced does something to each pod in its turn, and waits until the kubelets have followed.
func (h *hollow) paced(do func(pod int), followed *atomic.Int64) {
	const underWayMax = 50 // More would make a slow kube-apiserver refuse calls.
	await := func(count int) {
		for followed.Load() < int64(count) && h.ctx.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
	}
	var calls sync.WaitGroup
	began := time.Now()
	for pod := range h.pods {
		pause(h.ctx, h.due(pod)-time.Since(began))
		await(pod - underWayMax)
		calls.Go(func() { do(pod) })
	}
	calls.Wait()
	await(h.pods)
}

func (h *hollow) schedule(number int) {
	namespace, name := podAt(number)
	pods := h.client.CoreV1().Pods(namespace)
	pod, err := pods.Create(h.ctx, newPod(namespace, name), metav1.CreateOptions{})
	if h.check(err) {
		h.check(pods.Bind(h.ctx, &corev1.Binding{
			ObjectMeta: metav1.ObjectMeta{Name: name},
			Target:     corev1.ObjectReference{Kind: "Node", Name: hollowName(number % h.nodes)},
		}, metav1.CreateOptions{}))
		h.events(pod, "Scheduled")
	}
}

func (h *hollow) evict(number int) {
	namespace, name := podAt(number)
	h.check(h.client.CoreV1().Pods(namespace).Delete(h.ctx, name, *metav1.NewDeleteOptions(30)))
}

// startNode registers a node. The node then renews its lease and watches its pods.
func (h *hollow) startNode(number int) {
	meta := metav1.ObjectMeta{Name: hollowName(number)}
	_, err := h.client.CoreV1().Nodes().
		Create(h.ctx, &corev1.Node{ObjectMeta: meta}, metav1.CreateOptions{})
	h.check(err)
	go func() {
		pause(h.ctx, renewEvery*time.Duration(number)/time.Duration(h.nodes))
		leases := h.client.CoordinationV1().Leases(corev1.NamespaceNodeLease)
		lease := &coordinationv1.Lease{ObjectMeta: meta}
		lease.Spec.HolderIdentity, lease.Spec.LeaseDurationSeconds = &meta.Name, new(int32(40))
		lease, err := leases.Create(h.ctx, lease, metav1.CreateOptions{})
		for h.check(err) {
			pause(h.ctx, renewEvery)
			lease.Spec.RenewTime = new(metav1.NowMicro())
			lease, err = leases.Update(h.ctx, lease, metav1.UpdateOptions{})
		}
	}()
	changes, err := podKind(h.client).watch(h.ctx, metav1.ListOptions{
		FieldSelector:  "spec.nodeName=" + meta.Name,
		TimeoutSeconds: new(int64((runWithin + h.length()).Seconds())),
	})
	if h.check(err) {
		go h.kubelet(changes)
	}
}

func (h *hollow) kubelet(changes watch.Interface) {
	for change := range changes.ResultChan() {
		switch pod, ok := change.Object.(*corev1.Pod); {
		case !ok:
			h.fail(fmt.Errorf("the watch of a node got %v", change.Object))
		case change.Type == watch.Added:
			go h.startPod(pod)
		case change.Type == watch.Deleted:
			h.ended.Add(1)
		case pod.DeletionTimestamp != nil && pod.Status.Phase == corev1.PodRunning:
			go h.endPod(pod)
		}
	}
	h.fail(fmt.Errorf("the watch of a node ended"))
}

func (h *hollow) startPod(pod *corev1.Pod) {
	h.status(pod, []byte(`{"status":{"hostIP":"10.1.2.3"}}`))
	for range pod.Spec.Containers {
		h.events(pod, "Pulled", "Created", "Started")
	}
	h.status(pod, statusPatch("running"))
	h.status(pod, statusPatch("ready"))
	h.started.Add(1)
}

func (h *hollow) endPod(pod *corev1.Pod) {
	for range pod.Spec.Containers {
		h.events(pod, "Killing")
	}
	h.status(pod, []byte(`{"status":{"phase":"Succeeded"}}`))
	h.check(h.client.CoreV1().Pods(pod.Namespace).Delete(h.ctx, pod.Name, *metav1.NewDeleteOptions(0)))
}

// status reads the pod before it patches it, as a kubelet does.
func (h *hollow) status(pod *corev1.Pod, patch []byte) {
	pods := h.client.CoreV1().Pods(pod.Namespace)
	_, err := pods.Get(h.ctx, pod.Name, metav1.GetOptions{})
	h.check(err)
	_, err = pods.Patch(
		h.ctx, pod.Name, types.StrategicMergePatchType, patch, metav1.PatchOptions{}, "status")
	h.check(err)
}

func (h *hollow) events(pod *corev1.Pod, reasons ...string) {
	for _, reason := range reasons {
		now := metav1.Now()
		_, err := h.client.CoreV1().Events(pod.Namespace).Create(h.ctx, &corev1.Event{
			ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprintf("%s.%x", pod.Name, now.UnixNano())},
			InvolvedObject: corev1.ObjectReference{
				APIVersion: "v1", Kind: "Pod", Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID,
			},
			Source: corev1.EventSource{Component: "kubelet", Host: pod.Spec.NodeName},
			Type:   corev1.EventTypeNormal, Reason: reason, Message: filler(reason, 100),
			Count: 1, FirstTimestamp: now, LastTimestamp: now,
		}, metav1.CreateOptions{})
		h.check(err)
	}
}
