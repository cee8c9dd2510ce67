package rpc

import (
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cmd/node/internal/objectstore"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// checkReadOnly refuses the calls that a node started with --read-only does not serve.
func (s *Server) checkReadOnly(c *call) error {
	if !s.hosted.get("").services.objects.ReadOnly() || c.allowedReadOnly() {
		return nil
	}
	if c.method == pb.AdminService_ReportMount_FullMethodName {
		return status.Errorf(codes.InvalidArgument, "%v, so it cannot keep the pages of a mount from being deleted; "+
			"omit --mount and --disk, or use the cluster that owns the object store", objectstore.ErrReadOnly)
	}
	return status.Errorf(codes.FailedPrecondition, "%v, and serves only reads, clones and restores that are not in place; "+
		"use the cluster that owns the object store, or if that is lost, start a node with --recover alone on an empty data directory",
		objectstore.ErrReadOnly)
}

// allowedReadOnly reports whether a call neither reaches the primary nor promises something that only the object store's
// owner can record.
func (c *call) allowedReadOnly() bool {
	switch request := c.request.(type) {
	case *pb.ReserveTimelineRequest: // the owner would not know the timeline of a restore in place, and use it again
		return request.LeaseSeconds == 0
	case *pb.IssueCertificateRequest, *pb.IssueEndpointCertificateRequest, *pb.RevokeCertificateRequest, *pb.ReportProofRequest, *pb.ConfirmKeyCopyRequest:
		return true
	case *pb.JoinRequest, *pb.ReportMountRequest, *pb.ReleaseMountRequest, *pb.CheckMountRequest, *pb.WatchMountRequest, *pb.PutFreeSpaceRequest,
		*pb.TakeOverRequest, *pb.WatchPrimaryRequest, *pb.HoldLockRequest:
		return false
	}
	if strings.HasPrefix(c.method, "/"+pb.BranchService_ServiceDesc.ServiceName) { // it would acknowledge commits
		return !c.Changes && c.method != pb.BranchService_WakeBranch_FullMethodName
	}
	return !c.Changes
}
