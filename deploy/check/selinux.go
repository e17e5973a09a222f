package main

import (
	"fmt"
	"slices"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
)

// unconfined is the SELinux type of containers that may use the host's files.
const unconfined = "spc_t"

// checkSELinux refuses a pod that mounts a path of its host and is confined. Such a pod fails only
// on hosts that enforce SELinux, and the tests have none.
func checkSELinux(object any) (problems []error) {
	pod := podOf(object)
	isOfHost := func(volume core.Volume) bool { return volume.HostPath != nil }
	if pod == nil || !slices.ContainsFunc(pod.Volumes, isOfHost) {
		return nil
	}
	for _, container := range slices.Concat(pod.InitContainers, pod.Containers) {
		if seLinuxType(pod, container) != unconfined {
			problems = append(problems, fmt.Errorf(
				"the pod has a hostPath, so its container %s needs seLinuxOptions: {type: %s}",
				container.Name, unconfined))
		}
	}
	return problems
}

// A container's own options replace all of the pod's.
func seLinuxType(pod *core.PodSpec, container core.Container) string {
	if own := container.SecurityContext; own != nil && own.SELinuxOptions != nil {
		return own.SELinuxOptions.Type
	}
	if shared := pod.SecurityContext; shared != nil && shared.SELinuxOptions != nil {
		return shared.SELinuxOptions.Type
	}
	return ""
}

func podOf(object any) *core.PodSpec {
	switch object := object.(type) {
	case *core.Pod:
		return &object.Spec
	case *apps.DaemonSet:
		return &object.Spec.Template.Spec
	case *apps.Deployment:
		return &object.Spec.Template.Spec
	case *apps.StatefulSet:
		return &object.Spec.Template.Spec
	case *batch.Job:
		return &object.Spec.Template.Spec
	}
	return nil
}
