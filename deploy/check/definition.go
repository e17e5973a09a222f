package main

import (
	"fmt"
	"reflect"
	"strings"

	extensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
)

// checkDefinition compares a CustomResourceDefinition with the Go type of its kind. The API server
// silently drops a field that the definition lacks.
func checkDefinition(definition *extensions.CustomResourceDefinition) (problems []error) {
	for _, version := range definition.Spec.Versions {
		name := definition.Spec.Group + "/" + version.Name + " " + definition.Spec.Names.Kind
		make, known := types[name]
		if !known || version.Schema == nil || version.Schema.OpenAPIV3Schema == nil {
			return []error{fmt.Errorf("%s needs a schema, and its type in deploy/check/main.go", name)}
		}
		problems = append(problems, compare(name, *version.Schema.OpenAPIV3Schema, reflect.TypeOf(make()))...)
	}
	return problems
}

// Types by their kind, or by their name if they have a JSON form of their own. A quantity is a
// number or a string, which a schema says without a type.
var schemaTypes = map[string]string{
	"struct": "object", "map": "object", "string": "string", "bool": "boolean", "int64": "integer",
	"slice": "array", "Time": "string", "Quantity": "",
}

func compare(path string, schema extensions.JSONSchemaProps, of reflect.Type) (problems []error) {
	if of.Kind() == reflect.Pointer {
		of = of.Elem()
	}
	wanted, special := schemaTypes[of.Name()]
	if !special {
		wanted = schemaTypes[of.Kind().String()]
	}
	if schema.Type != wanted {
		return []error{fmt.Errorf("%s has type %q, and the API has %q", path, schema.Type, wanted)}
	}
	if of.Kind() == reflect.Slice && schema.Items != nil && schema.Items.Schema != nil {
		return compare(path+"[]", *schema.Items.Schema, of.Elem())
	}
	if special || of.Kind() != reflect.Struct {
		return nil
	}
	fields := map[string]bool{}
	for field := range of.Fields() {
		// The server itself knows apiVersion, kind and metadata.
		if field.Anonymous {
			continue
		}
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		fields[name] = true
		if inner, there := schema.Properties[name]; there {
			problems = append(problems, compare(path+"."+name, inner, field.Type)...)
		} else {
			problems = append(problems, fmt.Errorf("%s lacks %s", path, name))
		}
	}
	for name := range schema.Properties {
		if !fields[name] {
			problems = append(problems, fmt.Errorf("%s has %s, which the API lacks", path, name))
		}
	}
	return problems
}
