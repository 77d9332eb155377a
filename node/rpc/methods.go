package rpc

import (
	"context"
	"fmt"
	"net/http"

	"chorale/api"
	"chorale/internal/access"

	"google.golang.org/grpc/codes"
	health "google.golang.org/grpc/health/grpc_health_v1"
	reflection "google.golang.org/grpc/reflection/grpc_reflection_v1"
	oldreflection "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"
	"google.golang.org/grpc/status"
)

// audience says who may call a method.
type audience int

const (
	nodes     audience = iota
	operators          // administrators of **
	admins             // administrators of at least one subtree; the handler checks which subtree
	users              // all valid tokens; the handler checks the topics
	everyone
)

// Pages of the HTTP listener that need credentials, but have no gRPC method.
const metricsPage, profilePage = "/metrics", "/debug/pprof/"

// methods describes each call. Only nodes may call a method that isn't listed.
var methods = map[string]struct {
	audience
	audit  bool // the call is recorded in the audit log
	access bool // the call changes tokens or quotas, so it is recorded even if the cluster has none yet
	stale  bool // the request can allow a stale read; the handler checks that the node is ready for it
	// monitor is true if the call only describes this node. Operators need such calls most while the node isn't ready.
	monitor bool
}{
	health.Health_Check_FullMethodName: {audience: everyone},
	health.Health_List_FullMethodName:  {audience: everyone},
	health.Health_Watch_FullMethodName: {audience: everyone},

	reflection.ServerReflection_ServerReflectionInfo_FullMethodName:    {audience: users},
	oldreflection.ServerReflection_ServerReflectionInfo_FullMethodName: {audience: users},

	metricsPage: {audience: users, monitor: true},
	profilePage: {audience: operators},

	api.Stream_Publish_FullMethodName:      {audience: users},
	api.Stream_Subscribe_FullMethodName:    {audience: users, stale: true},
	api.Stream_Explain_FullMethodName:      {audience: users},
	api.Stream_ListTopics_FullMethodName:   {audience: users},
	api.Stream_GetStatus_FullMethodName:    {audience: users, monitor: true},
	api.Stream_GetProducer_FullMethodName:  {audience: users},
	api.Stream_OpenProducer_FullMethodName: {audience: users},

	api.Messages_Send_FullMethodName:          {audience: users},
	api.Messages_Read_FullMethodName:          {audience: users, stale: true},
	api.Messages_GetLatest_FullMethodName:     {audience: users, stale: true},
	api.Messages_OpenInstance_FullMethodName:  {audience: users},
	api.Messages_GetLastNumber_FullMethodName: {audience: users},

	api.Admin_GetRetention_FullMethodName:     {audience: users},
	api.Admin_PreviewRetention_FullMethodName: {audience: admins},
	api.Admin_SetRetention_FullMethodName:     {audience: admins, audit: true},

	api.Admin_ListTokens_FullMethodName:  {audience: users},
	api.Admin_ListQuotas_FullMethodName:  {audience: users},
	api.Admin_CreateToken_FullMethodName: {audience: admins, audit: true, access: true},
	api.Admin_RotateToken_FullMethodName: {audience: admins, audit: true, access: true},
	api.Admin_RevokeToken_FullMethodName: {audience: admins, audit: true, access: true},
	api.Admin_SetQuota_FullMethodName:    {audience: admins, audit: true, access: true},

	api.Admin_ListMembers_FullMethodName:        {audience: users},
	api.Admin_VerifyFiles_FullMethodName:        {audience: operators},
	api.Admin_ReadFile_FullMethodName:           {audience: operators},
	api.Admin_CheckObjects_FullMethodName:       {audience: operators, audit: true},
	api.Admin_ChangeMember_FullMethodName:       {audience: operators, audit: true},
	api.Admin_TransferLeadership_FullMethodName: {audience: operators, audit: true},
	api.Admin_Drain_FullMethodName:              {audience: operators, audit: true},
	api.Admin_ReadState_FullMethodName:          {audience: operators, audit: true},
	api.Admin_ChangeSettings_FullMethodName:     {audience: operators, audit: true},

	api.Admin_GetCaller_FullMethodName:         {audience: users},
	api.Admin_GetOverview_FullMethodName:       {audience: users},
	api.Admin_ListSubscriptions_FullMethodName: {audience: users},
	api.Admin_BrowseTopics_FullMethodName:      {audience: users},
	api.Admin_GetLayout_FullMethodName:         {audience: operators},
}

// authorize checks that the caller may call a method on this node. It returns a context for callerOf.
func (s *Server) authorize(ctx context.Context, method string) (context.Context, error) {
	c, err := s.authenticate(ctx, method)
	if err != nil {
		return nil, err
	}
	s.identify(ctx, c)
	switch want := methods[method].audience; {
	case want == nodes && !c.node:
		return nil, fmt.Errorf("%w: only nodes may call %s", access.ErrDenied, method)
	case want == operators && !c.Operator(), want == admins && len(c.Admin) == 0:
		return nil, c.CheckAdmin("**")
	case method == api.Messages_Send_FullMethodName && len(c.Publish)+len(c.Admin) == 0: // before the node reads a large request
		return nil, c.CheckPublish("**")
	}
	ctx = context.WithValue(ctx, callerKey{}, c)
	return ctx, s.checkTarget(ctx)
}

// guardPage serves a page only to its audience. The request's context must carry the caller's metadata and peer.
func (s *Server) guardPage(name string, page http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch refusal := status.Convert(s.Precheck(r.Context(), name, nil)); refusal.Code() {
		case codes.OK:
			page.ServeHTTP(w, r)
		case codes.Unauthenticated:
			w.Header().Set("WWW-Authenticate", "Bearer")
			http.Error(w, refusal.Message(), http.StatusUnauthorized)
		case codes.PermissionDenied:
			http.Error(w, refusal.Message(), http.StatusForbidden)
		default:
			http.Error(w, refusal.Message(), http.StatusServiceUnavailable)
		}
	}
}
