title: Agent
about: The services and checks of the node that is asked, and the process there. A server answers for its own node.
