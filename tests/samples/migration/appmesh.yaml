Parameters:
  Domain: {Type: String, Default: local}
Resources:
  Mesh:
    Type: AWS::AppMesh::Mesh
    Properties:
      MeshName: shop
      Spec: {EgressFilter: {Type: ALLOW_ALL}}
  Cart:
    Type: AWS::AppMesh::VirtualNode
    Properties:
      MeshName: !GetAtt Mesh.MeshName
      VirtualNodeName: cart
      Spec:
        Listeners:
          - PortMapping: {Port: 8080, Protocol: http}
            HealthCheck: {Protocol: http, Path: /ping, IntervalMillis: 10000}
        Backends:
          - VirtualService: {VirtualServiceName: !Sub "stock.${Domain}"}
  StockA:
    Type: AWS::AppMesh::VirtualNode
    Properties:
      MeshName: shop
      VirtualNodeName: stock-a
      Spec:
        Listeners:
          - PortMapping: {Port: 80, Protocol: http}
            OutlierDetection: {MaxServerErrors: 5}
  StockB:
    Type: AWS::AppMesh::VirtualNode
    Properties:
      MeshName: shop
      VirtualNodeName: stock-b
      Spec:
        Listeners:
          - PortMapping: {Port: 80, Protocol: http}
  Router:
    Type: AWS::AppMesh::VirtualRouter
    Properties:
      MeshName: shop
      VirtualRouterName: stock
      Spec:
        Listeners:
          - PortMapping: {Port: 80, Protocol: http}
  Route:
    Type: AWS::AppMesh::Route
    Properties:
      MeshName: shop
      VirtualRouterName: stock
      RouteName: r1
      Spec:
        HttpRoute:
          Match: {Prefix: /}
          Action:
            WeightedTargets:
              - {VirtualNode: !GetAtt StockA.VirtualNodeName, Weight: 9}
              - {VirtualNode: stock-b, Weight: 1}
  Stock:
    Type: AWS::AppMesh::VirtualService
    Properties:
      MeshName: shop
      VirtualServiceName: !Join [".", [stock, !Ref Domain]]
      Spec: {Provider: {VirtualRouter: {VirtualRouterName: stock}}}
  Edge:
    Type: AWS::AppMesh::VirtualGateway
    Properties:
      MeshName: shop
      VirtualGatewayName: edge
      Spec:
        Listeners:
          - PortMapping: {Port: 9080, Protocol: http}
  EdgeRoute:
    Type: AWS::AppMesh::GatewayRoute
    Properties:
      MeshName: shop
      VirtualGatewayName: edge
      GatewayRouteName: stock
      Spec:
        HttpRoute:
          Match: {Prefix: /stock}
          Action: {Target: {VirtualService: {VirtualServiceName: !GetAtt Stock.VirtualServiceName}}}
