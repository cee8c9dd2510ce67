package rpc

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/disk"
)

// keyCopyFile is in the data directory. It has the fingerprint of the object store's keys of which somebody has shown a copy.
const keyCopyFile = "keycopy"

// ConfirmKeyCopy implements pb.BackupServiceServer.
func (s *backupService) ConfirmKeyCopy(_ context.Context, r *pb.ConfirmKeyCopyRequest) (*pb.ConfirmKeyCopyResponse, error) {
	switch own := s.n.opt.StoreKeys; {
	case own == "":
		return nil, status.Error(codes.FailedPrecondition, "this node does not encrypt the object store: it was started without --store-key-file")
	case r.Fingerprint != own:
		return nil, status.Error(codes.InvalidArgument, "the copy does not contain this node's keys; copy the --store-key-file again")
	}
	return &pb.ConfirmKeyCopyResponse{}, disk.Replace(filepath.Join(s.n.opt.Data, keyCopyFile), []byte(r.Fingerprint+"\n"))
}

func (n *Services) keyCopied() bool {
	home := n.opt.Server.hosted.get("").services // all sources have the same keys
	b, err := os.ReadFile(filepath.Join(home.opt.Data, keyCopyFile))
	return err == nil && strings.TrimSpace(string(b)) == n.opt.StoreKeys
}
