package main

import meta "k8s.io/apimachinery/pkg/apis/meta/v1"

// The fields that the chart uses of the Prometheus Operator's objects.

type podMonitor struct {
	meta.PartialObjectMetadata
	Spec struct {
		Selector  meta.LabelSelector `json:"selector"`
		Endpoints []struct {
			Port string `json:"port"`
		} `json:"podMetricsEndpoints"`
	} `json:"spec"`
}

type prometheusRule struct {
	meta.PartialObjectMetadata
	Spec struct {
		// promtool checks these in their original file.
		Groups []any `json:"groups"`
	} `json:"spec"`
}
