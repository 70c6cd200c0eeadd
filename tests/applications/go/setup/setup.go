// Package setup replaces the CDK's package of this name, so that its tests call AWS_ENDPOINT_URL.
package setup

import (
	"context"
	"net/http"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	// This keeps the dependencies of the tests in go.mod.
	_ "gocloud.dev/pubsub/drivertest"
)

// NewAWSv2Config returns the settings of the environment.
func NewAWSv2Config(ctx context.Context, t *testing.T, region string, _ bool) (aws.Config, http.RoundTripper, func(), int64) {
	settings, err := config.LoadDefaultConfig(ctx, config.WithRegion(region))
	if err != nil {
		t.Fatal(err)
	}
	return settings, http.DefaultTransport, func() {}, 0
}
