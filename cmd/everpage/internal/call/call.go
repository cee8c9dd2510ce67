// Package call makes one call to the first node that responds, and converts its error.
package call

import (
	"context"

	"google.golang.org/grpc"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Method is a method expression such as pb.AdminServiceClient.Status.
type Method[Service, Req, Resp any] func(Service, context.Context, *Req, ...grpc.CallOption) (*Resp, error)

// Admin calls a method of the admin service.
func Admin[Req, Resp any](ctx context.Context, c *pageapi.Client, method Method[pb.AdminServiceClient, Req, Resp], req *Req) (*Resp, error) {
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return nil, err
	}
	resp, err := method(admin, ctx, req)
	return resp, pageapi.CallError(address, err)
}

// Backup calls a method of the backup service.
func Backup[Req, Resp any](ctx context.Context, c *pageapi.Client, method Method[pb.BackupServiceClient, Req, Resp], req *Req) (*Resp, error) {
	service, address, err := c.Backup(ctx)
	if err != nil {
		return nil, err
	}
	resp, err := method(service, ctx, req)
	return resp, pageapi.CallError(address, err)
}
