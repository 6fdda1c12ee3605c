package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
)

// The cluster of the census has the proportions that the model assumes.
const (
	censusNodes     = 100
	censusWorkloads = 50
	replicasEach    = 30
	workloadsEach   = 10 // in a namespace
	replaceEvery    = 2 * time.Second
)

// controlPlane is kube-apiserver, the controller manager, the scheduler and kwok.
type controlPlane struct {
	ctx      context.Context
	fail     context.CancelCauseFunc
	client   kubernetes.Interface
	kubelets *kubelets
}

// startControlPlane starts the programs that lie beside binary. They end with ctx, and the end of
// one calls fail.
func startControlPlane(
	ctx context.Context, fail context.CancelCauseFunc, binary, dir, store string,
) (*controlPlane, error) {
	watch := func(p *program) {
		context.AfterFunc(ctx, p.kill)
		<-p.exited
		fail(fmt.Errorf("a program has ended, see %s", p.log))
	}
	apiserver, err := startAPIServer(ctx, binary, dir, store)
	if err != nil {
		return nil, err
	}
	go watch(apiserver.program)
	kubeconfig := filepath.Join(dir, "kubeconfig")
	if err := writeKubeconfig(apiserver.config, kubeconfig); err != nil {
		return nil, err
	}
	for name, flags := range map[string][]string{
		"kube-scheduler": {"--secure-port=0"},
		"kube-controller-manager": {
			"--secure-port=0",
			"--root-ca-file=" + apiserver.pki.path("ca.crt"),
			"--service-account-private-key-file=" + apiserver.pki.path("accounts.key"),
		},
		"kwok": {"--manage-all-nodes", "--node-lease-duration-seconds=40", "--config=kwok.yaml"},
	} {
		flags = append(flags, "--kubeconfig="+kubeconfig)
		p, err := startProgram(dir, filepath.Join(filepath.Dir(binary), name), flags...)
		if err != nil {
			return nil, err
		}
		go watch(p)
	}
	// The API server writes the name of a client into the objects that it changes.
	asKubelet := rest.CopyConfig(apiserver.config)
	asKubelet.UserAgent = "kubelet"
	client, err := kubernetes.NewForConfig(asKubelet)
	if err != nil {
		return nil, err
	}
	c := &controlPlane{ctx: ctx, fail: fail, client: apiserver.client}
	c.kubelets = &kubelets{ctx: ctx, fail: fail, client: client}
	c.kubelets.start()
	return c, nil
}

func writeKubeconfig(config *rest.Config, path string) error {
	file := clientcmdapi.NewConfig()
	file.Clusters["census"] = &clientcmdapi.Cluster{Server: config.Host, CertificateAuthority: config.CAFile}
	file.AuthInfos["census"] = &clientcmdapi.AuthInfo{ClientCertificate: config.CertFile, ClientKey: config.KeyFile}
	file.Contexts["census"] = &clientcmdapi.Context{Cluster: "census", AuthInfo: "census"}
	file.CurrentContext = "census"
	return clientcmd.WriteToFile(*file, path)
}

func (c *controlPlane) check(_ any, err error) {
	if err != nil {
		c.fail(err)
	}
}

// populate creates the nodes and the workloads, and waits until all pods are ready.
func (c *controlPlane) populate() {
	create := metav1.CreateOptions{}
	for number := range censusNodes {
		c.check(c.kubelets.client.CoreV1().Nodes().Create(c.ctx, newNode(number), create))
	}
	for number := range censusWorkloads {
		namespace := metav1.ObjectMeta{Name: namespaceName(number / workloadsEach)}
		if number%workloadsEach == 0 {
			c.check(c.client.CoreV1().Namespaces().Create(c.ctx, &corev1.Namespace{ObjectMeta: namespace}, create))
		}
		deployment, service := newWorkload(number, namespace.Name, replicasEach)
		c.check(c.client.AppsV1().Deployments(namespace.Name).Create(c.ctx, deployment, create))
		c.check(c.client.CoreV1().Services(namespace.Name).Create(c.ctx, service, create))
		// Kubelets drop events if too many wait.
		c.awaitPods((number - 3) * replicasEach)
	}
	c.awaitPods(censusWorkloads * replicasEach)
}

func (c *controlPlane) awaitPods(count int) {
	for c.kubelets.ready.Load() < int64(count) && c.ctx.Err() == nil {
		pause(c.ctx, 100*time.Millisecond)
	}
}

// churn deletes ready pods at random, and their ReplicaSets replace them.
func (c *controlPlane) churn() {
	factory := informers.NewSharedInformerFactory(c.client, 0)
	lister := factory.Core().V1().Pods().Lister()
	factory.Start(c.ctx.Done())
	factory.WaitForCacheSync(c.ctx.Done())
	for ticks := time.Tick(replaceEvery); c.ctx.Err() == nil; <-ticks {
		pods, err := lister.List(labels.Everything())
		c.check(pods, err)
		for _, number := range rand.Perm(len(pods)) {
			if pod := pods[number]; pod.DeletionTimestamp == nil && podutil.IsPodReady(pod) {
				c.check(nil, c.client.CoreV1().Pods(pod.Namespace).Delete(c.ctx, pod.Name, metav1.DeleteOptions{}))
				break
			}
		}
	}
}
