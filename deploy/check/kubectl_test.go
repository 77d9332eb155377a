package check

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
)

// kubectl stands in for kubectl and the Kubernetes cluster behind it. Pods are Docker containers in the network
// $CLUSTER. Other objects are directories, such as $WORK/kubernetes/secret/NAME. It knows only what the README needs.
func kubectl() {
	args, namespace := os.Args[1:], "default"
	if args[0] == "-n" {
		namespace, args = args[1], args[2:]
	}
	if args[0] == "exec" {
		fmt.Println(docker(append([]string{"exec", containerName(args[1])}, args[3:]...)...))
		return
	}
	switch args[0] + " " + args[1] {
	case "create namespace":
		docker("network", "create", "--internal", "--subnet", os.Getenv("SUBNET")+".0/24", os.Getenv("CLUSTER"))
	case "create secret":
		for _, flag := range args[4:] {
			file := strings.TrimPrefix(flag, "--from-file=")
			save(object("secret", args[3], filepath.Base(file)), must(os.ReadFile(file)))
		}
	case "create configmap":
		key, value, _ := strings.Cut(strings.TrimPrefix(args[3], "--from-literal="), "=")
		save(object("configmap", args[2], key), []byte(value))
	case "delete configmap", "delete pvc":
		check(os.Rename(object(args[1], args[2]), object(args[1], args[2]+".deleted")))
	case "apply -k":
		check(os.RemoveAll(object("applied")))
		check(os.CopyFS(object("applied"), os.DirFS(args[2])))
	case "delete pod":
		load(object("applied")).stop(args[2])
	case "rollout status":
		load(object("applied")).rollOut(namespace)
	default:
		panic(fmt.Sprint("unknown command: ", args))
	}
}

func object(path ...string) string {
	return filepath.Join(os.Getenv("WORK"), "kubernetes", filepath.Join(path...))
}

func save(file string, data []byte) {
	check(os.MkdirAll(filepath.Dir(file), 0o755))
	check(os.WriteFile(file, data, 0o600))
}

func containerName(pod string) string { return os.Getenv("CLUSTER") + "-" + pod }

func docker(args ...string) string {
	out, err := exec.Command("docker", args...).CombinedOutput()
	if err != nil {
		panic(fmt.Sprintf("docker %v: %v\n%s", args, err, out))
	}
	return strings.TrimSpace(string(out))
}

func inspect(pod, field string) string {
	return docker("inspect", "--format", field, containerName(pod))
}

// rollOut starts the missing pods, and then replaces those with an old image, the last one first.
func (m manifests) rollOut(namespace string) {
	var pods []string
	for i := range *m.set.Spec.Replicas {
		pod := fmt.Sprint(m.set.Name, "-", i)
		if docker("ps", "-aqf", "name="+containerName(pod)) == "" {
			m.start(pod, namespace)
		}
		if m.set.Spec.PodManagementPolicy != apps.ParallelPodManagement {
			m.awaitReady(pod)
		}
		pods = append([]string{pod}, pods...)
	}
	m.awaitReady(pods...)
	for _, pod := range pods {
		if inspect(pod, "{{.Config.Image}}") != m.image {
			m.stop(pod)
			m.start(pod, namespace)
			m.awaitReady(pod)
		}
	}
}

// start runs a pod, with an IP address that no pod has had.
func (m manifests) start(pod, namespace string) {
	spec, c := m.set.Spec.Template.Spec, m.container()
	save(object("addresses", fmt.Sprint(time.Now().UnixNano())), nil)
	ip := fmt.Sprint(os.Getenv("SUBNET"), ".", 1+len(must(os.ReadDir(object("addresses")))))
	domain := m.set.Spec.ServiceName + "." + namespace + ".svc.cluster.local"
	args := []string{
		"run", "--detach", "--name", containerName(pod), "--label", os.Getenv("CLUSTER"), "--no-healthcheck",
		"--network", os.Getenv("CLUSTER"), "--ip", ip, "--add-host", pod + "." + domain + ":" + ip,
		"--user", fmt.Sprint(*spec.SecurityContext.RunAsUser, ":", *spec.SecurityContext.RunAsGroup),
		"--memory", fmt.Sprint(c.Resources.Limits.Memory().Value()), "--cap-drop",
		string(c.SecurityContext.Capabilities.Drop[0]),
		fmt.Sprint("--read-only=", *c.SecurityContext.ReadOnlyRootFilesystem),
	}
	if spec.SecurityContext.FSGroup != nil { // the volumes belong to the group of the test
		args = append(args, "--group-add", fmt.Sprint(os.Getgid()))
	}
	for _, s := range m.services {
		if s.Name == m.set.Spec.ServiceName && s.Spec.ClusterIP == core.ClusterIPNone && s.Spec.PublishNotReadyAddresses {
			args = append(args, "--network-alias", domain, "--network-alias", pod+"."+domain)
		}
	}
	for _, mount := range c.VolumeMounts {
		args = append(args, "--volume", m.volume(mount.Name, pod)+":"+mount.MountPath)
	}
	var known []string // arguments for strings.NewReplacer
	for _, v := range c.Env {
		value := strings.NewReplacer(known...).Replace(v.Value)
		if from := v.ValueFrom; from != nil && from.FieldRef != nil {
			value = map[string]string{"metadata.name": pod, "metadata.namespace": namespace}[from.FieldRef.FieldPath]
		} else if from != nil {
			text, err := os.ReadFile(object("configmap", from.ConfigMapKeyRef.Name, from.ConfigMapKeyRef.Key))
			if value = string(text); err != nil && *from.ConfigMapKeyRef.Optional {
				continue
			}
		}
		known, args = append(known, "$("+v.Name+")", value), append(args, "--env", v.Name+"="+value)
	}
	docker(append(append(args, m.image), c.Args...)...)
}

// volume returns the directory of a secret or of a pod's claim. As in Kubernetes, the pod's user doesn't own it.
func (m manifests) volume(name, pod string) string {
	for _, v := range m.set.Spec.Template.Spec.Volumes {
		if v.Name == name {
			dir := object("secret", v.Secret.SecretName)
			for _, f := range must(os.ReadDir(dir)) {
				check(os.Chmod(filepath.Join(dir, f.Name()), os.FileMode(*v.Secret.DefaultMode)))
			}
			return dir
		}
	}
	if name != m.set.Spec.VolumeClaimTemplates[0].Name {
		panic("unknown volume " + name)
	}
	dir := object("pvc", name+"-"+pod)
	check(os.MkdirAll(filepath.Join(dir, "lost+found"), 0o770))
	check(os.Chmod(dir, 0o775|os.ModeSetgid))
	return dir
}

// stop deletes a pod, and prints the exit code of its node.
func (m manifests) stop(pod string) {
	docker("stop", "-t", fmt.Sprint(*m.set.Spec.Template.Spec.TerminationGracePeriodSeconds-
		m.container().Lifecycle.PreStop.Sleep.Seconds), containerName(pod))
	fmt.Println(pod, "exited with", inspect(pod, "{{.State.ExitCode}}"))
	docker("rm", containerName(pod))
}

// awaitReady waits until the pods pass their three probes. Like Kubernetes, it doesn't verify certificates.
func (m manifests) awaitReady(pods ...string) {
	client := http.Client{
		Timeout: 5 * time.Second, Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
	}
	c, deadline := m.container(), time.Now().Add(3*time.Minute)
	for _, pod := range pods {
		ip := inspect(pod, "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}")
		for _, probe := range []*core.Probe{c.StartupProbe, c.LivenessProbe, c.ReadinessProbe} {
			get := probe.HTTPGet
			for ; ; <-time.After(500 * time.Millisecond) {
				r, err := client.Get(fmt.Sprintf("%s://%s:%d%s", get.Scheme, ip, m.port(get.Port.StrVal), get.Path))
				if err == nil && r.Body.Close() == nil && r.StatusCode == http.StatusOK {
					break
				}
				if time.Now().After(deadline) || ip == "" {
					panic(fmt.Sprintf("%s fails %s: %v\n%s", pod, get.Path, err, docker("logs", "--tail", "30", containerName(pod))))
				}
			}
		}
	}
}
